package ack

import (
	"context"
	"errors"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
)

// A failureLog counts the failed attempts of one handler of [Once] in the store.
//
// A success costs nothing: readers leave out the count of a message that has an answer, and a sweep deletes it later.
type failureLog struct {
	store   letterStore
	handler string
	options Options
	counted chan struct{} // has an element if a failure was counted since the latest sweep began
}

func newFailureLog(s letterStore, handler string, o Options) *failureLog {
	return &failureLog{store: s, handler: handler, options: o, counted: make(chan struct{}, 1)}
}

// count records a failed attempt, and returns how many the message has had in all processes. That is 0 if it has an answer by now.
// id is the key that the handler got, and reason must be redacted.
func (f *failureLog) count(ctx context.Context, id, reason string) (attempts int, err error) {
	err = f.store.do(ctx, f.keyOf(id), func(ctx context.Context, s deadletter.Store) (err error) {
		attempts, err = s.CountFailure(ctx, deadletter.Message{Handler: f.handler, ID: id}, repeat.ErrorText(reason, MaxReasonBytes))
		return err
	})
	if err != nil {
		return 0, err
	}
	select {
	case f.counted <- struct{}{}:
	default:
	}
	return attempts, nil
}

// forget deletes the count of a message that leaves its broker without an answer.
func (f *failureLog) forget(ctx context.Context, id string) error {
	if countersign.CheckIdentity("id", id) != nil { // then no handler has run
		return nil
	}
	err := f.store.do(ctx, f.keyOf(id), func(ctx context.Context, s deadletter.Store) error {
		_, err := s.DeleteFailure(ctx, deadletter.Message{Handler: f.handler, ID: id}, deadletter.Operator{})
		return err
	})
	if errors.Is(err, deadletter.ErrUnsupported) { // then nothing was counted
		return nil
	}
	return err
}

// keyOf returns a key of the ledger for a message.
func (f *failureLog) keyOf(id string) string { return identity(f.handler + ":" + id) }

// keepSweeping deletes the counts of answered messages until ctx ends. It begins with a failure in this process, and rests when no
// count is left.
func (f *failureLog) keepSweeping(ctx context.Context) {
	for {
		select {
		case <-f.counted:
		case <-ctx.Done():
			return
		}
		for isClean := false; !isClean; {
			if runner.Sleep(ctx, f.options.ReconcileEvery) != nil {
				return
			}
			left, err := f.sweep(ctx)
			if err != nil && ctx.Err() == nil {
				f.options.Logger.WarnContext(ctx, "ack: the counts of answered messages could not be deleted", "error", err)
			}
			isClean = err == nil && left == 0
		}
	}
}

// sweep looks at all counts of the handler once, and returns how many it has left.
func (f *failureLog) sweep(ctx context.Context) (left int, err error) {
	page := deadletter.Page{Name: f.handler, Limit: DefaultPageLimit}
	for {
		var some int
		var next string
		err := f.store.do(ctx, f.keyOf(""), func(ctx context.Context, s deadletter.Store) (err error) {
			some, next, err = s.SweepFailures(ctx, page)
			return err
		})
		left += some
		if err != nil || next == "" {
			return left, err
		}
		page.After = next
	}
}
