package app

import (
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
)

var errGoexit = errors.New("it has ended its goroutine")

// A firstError keeps the first of several errors.
type firstError struct {
	once     sync.Once
	err      error
	occurred chan struct{} // is closed when err is set
}

func (f *firstError) set(err error) {
	f.once.Do(func() {
		f.err = err
		close(f.occurred)
	})
}

func (f *firstError) get() error {
	if isClosed(f.occurred) {
		return f.err
	}
	return nil
}

func isClosed(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}

// A stage is the parts that stop together. Only the goroutine of Run calls its methods.
type stage struct {
	ctx     context.Context // has the values of Run's context, and ends only with stop
	cancel  context.CancelFunc
	outer   context.Context // that of Run, which a function of the user's can watch instead of its own
	failure *firstError
	parts   []part
}

// A part is a function that runs until its stage stops.
type part struct {
	name string
	done chan struct{} // is closed when it has returned, and its error is reported
}

func newStage(ctx context.Context, failure *firstError) *stage {
	s := &stage{outer: ctx, failure: failure}
	s.ctx, s.cancel = context.WithCancel(context.WithoutCancel(ctx))
	return s
}

// start runs a part in a goroutine. A panic becomes its error, so that the other parts still stop in order.
func (s *stage) start(name string, run func(ctx context.Context) error) {
	p := part{name: name, done: make(chan struct{})}
	s.parts = append(s.parts, p)
	go func() {
		defer close(p.done)
		err := errGoexit // stays if run neither returns nor panics
		defer func() {
			if value := recover(); value != nil {
				err = fmt.Errorf("panic: %v\n%s", value, debug.Stack())
			}
			isStopped := isOnly(err, s.ctx.Err()) || isOnly(err, s.outer.Err())
			if err != nil && !isStopped {
				s.failure.set(fmt.Errorf("app: %s has failed: %w", name, err))
			}
		}()
		err = run(s.ctx)
	}()
}

// isOnly reports whether err says no more than ended, which is the error of a context. [errors.Is] would also say so of a real error
// that is joined with the context's, such as that of a last flush.
func isOnly(err, ended error) bool {
	for wrapped := err; wrapped != nil; wrapped = errors.Unwrap(wrapped) {
		if joined, isJoined := wrapped.(interface{ Unwrap() []error }); isJoined {
			isReal := func(err error) bool { return !isOnly(err, ended) }
			return !slices.ContainsFunc(joined.Unwrap(), isReal)
		}
	}
	return errors.Is(err, ended)
}

func (s *stage) isRunning() bool {
	return slices.ContainsFunc(s.parts, func(p part) bool { return !isClosed(p.done) })
}

// stop ends the context of the parts, and waits for them. timeout is how long they let their work go on. A part that takes much
// longer is left behind, because the later stages must still stop before the process is killed.
func (s *stage) stop(timeout time.Duration) {
	s.cancel()
	limit := min(timeout, runner.LongestCall) + windingUp
	due, stopTimer := timer.Start(limit)
	defer stopTimer()
	if late := s.await(due); late != "" {
		s.failure.set(&OverrunError{Part: late, Waited: limit})
	}
}

// await waits for the parts until due is closed. It returns the name of one that is still running, or "".
func (s *stage) await(due <-chan struct{}) (late string) {
	for _, p := range s.parts {
		select {
		case <-p.done:
		case <-due:
		}
		if !isClosed(p.done) {
			return p.name
		}
	}
	return ""
}
