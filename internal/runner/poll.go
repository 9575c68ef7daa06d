package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/timer"
)

// A runner repeats requests in three ways: [Poll] is its main loop, [Retry] repeats one write until the store answers,
// and a [Wait] polls until a condition is met. Poll and Retry sleep with a [Backoff] after an error, and give up if the
// error [IsFinal].

// Poll calls step at least once, and then until ctx ends or step's error [IsFinal]. It returns the
// context's error if there is one, and otherwise that of step.
//
// Any other error goes to warn, and is followed by a [Backoff]. A step that succeeds and reports
// progress resets the backoff. There is no pause after a success, so step must block while it has no work.
func Poll(ctx context.Context, step func(ctx context.Context) (progressed bool, err error), warn func(err error)) error {
	var backoff Backoff
	for {
		progressed, err := step(ctx)
		switch {
		case ctx.Err() != nil:
			return countersign.ContextError(ctx)
		case IsFinal(err):
			return err
		case err != nil:
			warn(err)
			ended := backoff.Sleep(ctx)
			if ended != nil {
				return ended
			}
		case progressed:
			backoff.Reset()
		}
	}
}

// IsFinal reports whether repeating a request can't help: it was refused, or the store is closed.
func IsFinal(err error) bool {
	return errors.Is(err, countersign.ErrRefused) || errors.Is(err, countersign.ErrClosed)
}

// WithGrace returns a context that has the values of ctx, and ends a grace period after ctx does, or when it is
// cancelled. A loop that stops with ctx passes it to its handlers, so that they can finish.
func WithGrace(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	draining, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { timer.AfterFunc(grace, cancel) })
	return draining, func() {
		stop()
		cancel()
	}
}

// Retry is a policy for repeating the write of a handler's result. With the zero value, both the attempts and the
// pauses between them end with the context.
type Retry struct {
	// AttemptTimeout gives each attempt its own timeout, and detaches it from the context's end. If the context ends
	// during a pause, one last attempt follows. Use it with the context of a [Lease], which ends while the store may
	// still accept the result.
	AttemptTimeout time.Duration

	// FinishPause lets a pause run to its end even if the context ends. The store then has longer to come back before
	// the last attempt, but the runner takes longer to stop.
	FinishPause bool
}

// Do calls write at least once, and again after a [Backoff] until it succeeds, its error [IsFinal],
// or ctx has ended. It returns the last error of write.
func (r Retry) Do(ctx context.Context, write func(ctx context.Context) error) error {
	var backoff Backoff
	for {
		err := r.attempt(ctx, write)
		if err == nil || IsFinal(err) || ctx.Err() != nil {
			return err
		}
		pausing := ctx
		if r.FinishPause {
			pausing = context.WithoutCancel(ctx)
		}
		_ = backoff.Sleep(pausing)
		if ctx.Err() != nil && r.AttemptTimeout == 0 {
			return err // another attempt would only replace it with the context's error
		}
	}
}

func (r Retry) attempt(ctx context.Context, write func(ctx context.Context) error) error {
	if r.AttemptTimeout == 0 {
		return write(ctx)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.AttemptTimeout)
	defer cancel()
	return write(ctx)
}

// A Backoff is a pause that grows with each failure. The zero Backoff begins with the shortest.
type Backoff struct{ pause time.Duration }

const maxBackoff = 5 * time.Second

// Sleep waits about twice as long as the last time, up to five seconds. It returns the context's error if that ends
// first.
func (b *Backoff) Sleep(ctx context.Context) error {
	b.pause = min(maxBackoff, 2*b.pause+10*time.Millisecond)
	return Sleep(ctx, b.pause)
}

// Reset makes the next pause the shortest again.
func (b *Backoff) Reset() { b.pause = 0 }

// Sleep waits for a time, or until the context ends: then it returns the context's error.
func Sleep(ctx context.Context, d time.Duration) error {
	due, stopTimer := timer.Start(d)
	defer stopTimer()
	select {
	case <-due:
		return nil
	case <-ctx.Done():
		return countersign.ContextError(ctx)
	}
}

// slowPoll is the duration from which a poll counts as slow, so that a [Wait] that times out blames the store.
const slowPoll = time.Second

// A Wait polls the store until something has happened or its context ends. Such a timeout is normal, but the store's
// error for it tells the reader to check the database. A Wait replaces that text with Pending, unless the store was
// slow or has never answered.
type Wait struct {
	// Pending says what has not happened, such as "eventlog: no event has come".
	Pending string

	hasAnswer bool // at least one poll has succeeded
}

// Look calls poll, which must read the store without blocking, and returns its error. If ctx ends and the store is not
// to blame, the error says w.Pending instead.
func (w *Wait) Look(ctx context.Context, poll func() error) error {
	wasOver := ctx != nil && ctx.Err() != nil
	began := time.Now()
	err := poll()
	if wasOver || (w.hasAnswer && time.Since(began) < slowPoll) {
		return StillPending(ctx, w.Pending, err)
	}
	w.hasAnswer = w.hasAnswer || err == nil
	return err
}

// A Condition is what [Wait.Until] waits for.
type Condition struct {
	// Check polls the store once. pause is how long the wait will sleep if the condition is not met.
	Check func(pause time.Duration) (isMet bool, err error)

	// MaxPause bounds the pauses between two checks, which begin at a millisecond and double.
	MaxPause time.Duration

	// Tolerate reports whether the wait goes on after an error of Check. If it is nil, each error ends the wait.
	Tolerate func(err error) bool

	// KeepsContextError leaves [Wait].Pending out of the error if the context ends during a pause. It is for the waits
	// whose callers may compare that error with ==.
	KeepsContextError bool

	// Store is what Check reads. If it is a transaction, the error of a wait that runs out of time says so.
	Store any
}

// Until polls until the condition is met, its check fails, or ctx ends. The condition's functions may change w.Pending.
func (w *Wait) Until(ctx context.Context, c Condition) error {
	err := w.poll(ctx, c)
	if err == nil || ctx == nil || ctx.Err() == nil {
		return ExplainWaitInTx(err)
	}
	if engine := port.Of(c.Store); engine != nil && engine.IsTx() {
		return fmt.Errorf("%w; the call was made in a transaction, whose writes nobody else sees yet: %s", err, waitAfterCommit)
	}
	return err
}

func (w *Wait) poll(ctx context.Context, c Condition) error {
	for pause := time.Millisecond; ; pause = min(2*pause, c.MaxPause) {
		var isMet bool
		err := w.Look(ctx, func() (err error) {
			isMet, err = c.Check(pause)
			return err
		})
		if err == nil && isMet {
			return nil
		}
		if err != nil && (c.Tolerate == nil || ctx.Err() != nil || !c.Tolerate(err)) {
			return err
		}
		if err := Sleep(ctx, pause); err != nil {
			if c.KeepsContextError {
				return err
			}
			return StillPending(ctx, w.Pending, err)
		}
	}
}

// StillPending replaces the text of err with pending, if the end of ctx has caused err. The result matches all that err
// does, but unwraps to the context's error, so that a log of the whole chain does not blame the store either.
func StillPending(ctx context.Context, pending string, err error) error {
	if err == nil || ctx == nil || ctx.Err() == nil || !errors.Is(err, ctx.Err()) {
		return err
	}
	return &pendingError{pending: pending, ended: countersign.ContextError(ctx), ofStore: err}
}

type pendingError struct {
	pending string
	ended   error // the context's error
	ofStore error // the original error, whose kind and type programs test for
}

func (e *pendingError) Error() string { return fmt.Sprintf("%s: %v", e.pending, e.ended) }

func (e *pendingError) Unwrap() error { return e.ended }

func (e *pendingError) Is(target error) bool { return errors.Is(e.ofStore, target) }

func (e *pendingError) As(target any) bool { return errors.As(e.ofStore, target) }

// ErrNested matches store.ErrNestedTransaction, for the packages that can't import package store.
var ErrNested = errors.New("the call was made inside a transaction")

const waitAfterCommit = "wait after the commit, with the store and a context from outside the transaction's function"

// ExplainWaitInTx replaces the text of store.ErrNestedTransaction for a call that waits. That text says to pass the
// transaction, in which such a call fails too. Other errors, and nil, are returned unchanged.
func ExplainWaitInTx(err error) error {
	if !errors.Is(err, ErrNested) {
		return err
	}
	return &waitInTxError{ofStore: err}
}

// A waitInTxError says that a call can't wait inside a transaction. It matches all that the store's error does, but
// does not unwrap, so that no log shows that error's misleading advice.
type waitInTxError struct{ ofStore error }

func (e *waitInTxError) Error() string {
	return "store: a call can't wait inside a transaction, because others don't see its writes yet and may need its locks: " +
		waitAfterCommit
}

func (e *waitInTxError) Is(target error) bool { return errors.Is(e.ofStore, target) }

func (e *waitInTxError) As(target any) bool { return errors.As(e.ofStore, target) }
