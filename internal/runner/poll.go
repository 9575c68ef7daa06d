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

// WithGrace returns a context for the handlers of a loop that stops with ctx. It has the values of
// ctx, and ends a grace period later, or when it is cancelled.
func WithGrace(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	draining, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { timer.AfterFunc(grace, cancel) })
	return draining, func() {
		stop()
		cancel()
	}
}

// Retry says how to repeat the write of a handler's result. With the zero value, attempts and pauses
// end with the context.
type Retry struct {
	// AttemptTimeout gives each attempt a time limit of its own, in place of the context's end. If the
	// context ends during a pause, one last attempt follows. That is for the context of a [Lease], which
	// ends while the store may still accept the result.
	AttemptTimeout time.Duration

	// FinishPause keeps the context's end from shortening the pause before that last attempt. The store
	// has longer to come back, and the runner takes longer to stop.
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

const longestPause = 5 * time.Second

// Sleep waits for longer than the last time, up to five seconds. It returns the context's error
// if that ends first.
func (b *Backoff) Sleep(ctx context.Context) error {
	b.pause = min(longestPause, 2*b.pause+10*time.Millisecond)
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

// slowLook is how long a store can take to answer before it may be the reason why a wait has run out of time.
const slowLook = time.Second

// A Wait is a call that looks at the store again and again, until something has happened or its context ends. That end is usual, but
// the store's error for it tells the reader to check the database. A Wait keeps that advice for a store that has not answered.
type Wait struct {
	// Pending says what has not happened, such as "eventlog: no event has come".
	Pending string

	hasAnswer bool
}

// Look makes requests that don't wait, and returns their error.
func (w *Wait) Look(ctx context.Context, look func() error) error {
	wasOver := ctx != nil && ctx.Err() != nil
	began := time.Now()
	err := look()
	if wasOver || (w.hasAnswer && time.Since(began) < slowLook) {
		return StillPending(ctx, w.Pending, err)
	}
	w.hasAnswer = w.hasAnswer || err == nil
	return err
}

// A Condition is what [Wait.Until] waits for.
type Condition struct {
	// Check is one look at the store. It gets the length of the pause that would follow.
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

// StillPending gives err the text of a wait that has run out of time, if err is the end of ctx. It matches all that err does,
// but unwraps to the context's error, so that a log of the whole chain does not blame the store either.
func StillPending(ctx context.Context, pending string, err error) error {
	if err == nil || ctx == nil || ctx.Err() == nil || !errors.Is(err, ctx.Err()) {
		return err
	}
	return &pendingError{pending: pending, ended: countersign.ContextError(ctx), ofStore: err}
}

type pendingError struct {
	pending string
	ended   error // of the context
	ofStore error // programs test for its kind and its type
}

func (e *pendingError) Error() string { return fmt.Sprintf("%s: %v", e.pending, e.ended) }

func (e *pendingError) Unwrap() error { return e.ended }

func (e *pendingError) Is(target error) bool { return errors.Is(e.ofStore, target) }

func (e *pendingError) As(target any) bool { return errors.As(e.ofStore, target) }

// ErrNested is the cause in store.ErrNestedTransaction, for the packages that can't import that.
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

// A waitInTxError matches all that the store's error does. It does not unwrap, so no log shows the other advice.
type waitInTxError struct{ ofStore error }

func (e *waitInTxError) Error() string {
	return "store: a call can't wait inside a transaction, because others don't see its writes yet and may need its locks: " +
		waitAfterCommit
}

func (e *waitInTxError) Is(target error) bool { return errors.Is(e.ofStore, target) }

func (e *waitInTxError) As(target any) bool { return errors.As(e.ofStore, target) }
