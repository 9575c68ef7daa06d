package flow

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/untyped"
)

var errNilFunction = errors.New("its function is nil")

// Step calls do at least once, until it returns a result or a final error. Send key to the other system as its idempotency key. It has 32
// hexadecimal digits, and is the same in each attempt. If the other system knows no such keys, use [Call].
func Step[T any](f *Run, name string, do func(ctx context.Context, key string) (T, error), options ...StepOption[T]) (T, error) {
	var function stepFunc
	if do != nil {
		function = func(ctx context.Context, key string) (any, error) {
			result, err := do(ctx, key)
			return &result, err
		}
	}
	s := f.newStep(name, flowstore.KindStep, "")
	for _, option := range options {
		s.apply(option)
	}
	var result T
	err := s.performStep(function, &result)
	return result, err
}

func (s *step) performStep(do stepFunc, result any) error {
	if err := s.begin(checkFunction(do == nil, result)); err != nil {
		return err
	}
	defer s.run.leave()
	return s.perform(result, func() error { return s.attemptStep(do) })
}

// UndoStep declares the undo of a [Step]. It runs as a Step with a key of its own.
func UndoStep[T any](undo func(ctx context.Context, key string, result T) error) StepOption[T] {
	var function undoFunc
	if undo != nil {
		function = func(ctx context.Context, key string, result any) error { return undo(ctx, key, *result.(*T)) }
	}
	return undoOfStep(reflect.TypeFor[T](), function)
}

// undoOfStep does the work of [UndoStep].
//
//go:noinline
func undoOfStep(resultType reflect.Type, undo undoFunc) Option {
	return undoOption(undo == nil, func(u *step, text []byte) error {
		return u.attemptStep(func(ctx context.Context, key string) (any, error) {
			return undoWith(resultType, text, func(result any) error { return undo(ctx, key, result) })
		})
	})
}

// checkFunction returns what is wrong with a step's function, and with the type that result points to.
func checkFunction(isNil bool, result any) error {
	if isNil {
		return errNilFunction
	}
	return checkStorable(untyped.TypeOf(result))
}

func (s *step) attemptStep(do stepFunc) error {
	f := s.run
	s.noteAgeOfKey()
	if err := s.recordBegin(); err != nil {
		return err
	}
	key := jobstep.ProviderKey(f.live.job.GlobalID, s.Key())
	function := s.function(key)
	isRepeatable := s.isRepeatable
	isRisky := s.HasUndo || s.IsIrreversible
	do, stopWatching := s.watchCancellation(do)
	result, err := callAside(f.live.ctx, s, func(ctx context.Context) (any, error) {
		result, err := f.intercept(function, func() (any, error) { return do(ctx, key) })
		isCutOff := (ctx.Err() != nil && !isRepeatable) || (isRisky && jobstep.IsTimeout(err))
		return result, distrust(err, isCutOff)
	})
	if cancellation := stopWatching(); cancellation != nil && err != nil {
		f.head.Cancel = cancellation
		return f.suspend(verdict{givesWay: true})
	}
	if err != nil {
		return s.fail(err)
	}
	text, err := encodeValue(result)
	if err != nil {
		return s.refuseResult(err)
	}
	return s.finish(flowstore.Outcome{Result: text})
}

// noteAgeOfKey warns of an attempt with a key that the other system may have forgotten.
func (s *step) noteAgeOfKey() {
	f := s.run
	if !s.IsBegun {
		return
	}
	sentAt := s.FirstSentAt()
	s.Until = sentAt.Add(flowstore.KeyLifetime) // it has none if an older release has begun it, and the next write would hide its age
	if s.MayKeyBeForgotten(f.now) && !s.isRepeatable {
		const text = "worker: a step is tried again with a key that is older than 24 hours; if the other system has forgotten the key, the effect can happen twice"
		problem := fmt.Sprintf("%s was first sent at %s", s, sentAt.UTC().Format(time.RFC3339))
		f.logOf(s.currentAttempt()).Warn(text, "error", problem)
	}
}

// recordBegin stores that the function of a Step may have run, when that was first so, and what the code declares about it.
func (s *step) recordBegin() error {
	stored := s.run.stored[s.Name]
	isRecorded := s.IsBegun && stored.HasUndo == s.HasUndo && stored.IsIrreversible == s.IsIrreversible
	if s.isRepeatable || isRecorded {
		return nil
	}
	isForward := !s.IsBegun
	s.IsBegun = true
	return s.store(isForward)
}
