package flow

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
)

var errNilFunction = errors.New("its function is nil")

// Step calls do at least once, until it returns a result or a final error. Send key to the other system as its idempotency key. It has 32
// hexadecimal digits, and is the same in each attempt. If the other system knows no such keys, use [Call].
func Step[T any](f *Run, name string, do func(ctx context.Context, key string) (T, error), options ...StepOption[T]) (T, error) {
	s, err := beginWith(f, flowstore.Step{Name: name, Kind: flowstore.KindStep}, options, checkFunction[T](do == nil))
	if err != nil {
		var none T
		return none, err
	}
	defer f.leave()
	return perform[T](s, func() error { return attemptStep(s, do) })
}

// UndoStep declares the undo of a [Step]. It runs as a Step with a key of its own.
func UndoStep[T any](undo func(ctx context.Context, key string, result T) error) StepOption[T] {
	return undoOption(undo == nil, func(u *step, text []byte) error {
		return attemptStep(u, func(ctx context.Context, key string) (struct{}, error) {
			return undoWith(text, func(result T) error { return undo(ctx, key, result) })
		})
	})
}

// checkFunction returns what is wrong with a step's function and the type of its result.
func checkFunction[T any](isNil bool) error {
	if isNil {
		return errNilFunction
	}
	return checkStorable[T]()
}

func attemptStep[T any](s *step, do func(ctx context.Context, key string) (T, error)) error {
	f := s.run
	s.noteAgeOfKey()
	if err := s.recordBegin(); err != nil {
		return err
	}
	key := jobstep.ProviderKey(f.live.job.GlobalID, s.Key())
	function := s.function(key)
	isRepeatable := s.isRepeatable
	isRisky := s.HasUndo || s.IsIrreversible
	result, err := callAside(f.live.ctx, s, func(ctx context.Context) (T, error) {
		result, err := intercept(f, function, func() (T, error) { return do(ctx, key) })
		isCutOff := (ctx.Err() != nil && !isRepeatable) || (isRisky && jobstep.IsTimeout(err))
		return result, distrust(err, isCutOff)
	})
	if err != nil {
		return s.fail(err)
	}
	text, err := encodeValue(result)
	if err != nil {
		return s.getStuck(err)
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
		f.live.attempt.Host().Logger().Warn(text, "step", cmp.Or(s.undoes, s.Name), "error", problem)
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
