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

// Workers and other background loops repeat store requests in three ways: [Poll] is the main loop, [Retry] repeats one
// write until the store answers, and a [Wait] polls until a condition is met. Poll and Retry sleep with a [Backoff]
// after an error, and give up if retrying can't help ([IsFinal]).

// Poll calls step at least once, and then again until ctx ends or step returns an error that a retry can't fix
// ([IsFinal]). It returns the context's error if there is one, and otherwise that of step.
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

// IsFinal reports whether err means that retrying a request can't help: the store has refused the request, or is
// closed.
func IsFinal(err error) bool {
	return errors.Is(err, countersign.ErrRefused) || errors.Is(err, countersign.ErrClosed)
}

// WithGrace returns a context that has the values of ctx, and ends the duration grace after ctx does, or when the
// returned function is called. A loop that stops with ctx passes the new context to its handlers, so that they have
// time to finish.
func WithGrace(ctx context.Context, grace time.Duration) (context.Context, context.CancelFunc) {
	draining, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { timer.AfterFunc(grace, cancel) })
	return draining, func() {
		stop()
		cancel()
	}
}

// Retry is a policy for retrying the write that stores a handler's result. With the zero value, [Retry.Do] stops as
// soon as its context ends, whether it is writing or pausing.
type Retry struct {
	// AttemptTimeout is the timeout of each write attempt. If it is not 0, the end of the caller's context does not
	// cancel an attempt, and one last attempt follows if that context ends during a pause. Set it when writing under a
	// [Lease], because the store may still accept the handler's result after the lease's context has ended.
	AttemptTimeout time.Duration

	// FinishPause lets the pause between two write attempts run to its end even if the context ends. The store then has
	// longer to recover before the last attempt, but the caller takes longer to shut down.
	FinishPause bool
}

// Do calls write at least once, and again after growing pauses until write succeeds, returns an error that a retry
// can't fix ([IsFinal]), or ctx has ended. It returns the last error of write.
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
			return err // don't retry: the attempt would fail with the context's error, and hide the write's error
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

// A Backoff is a pause between retries that grows with each failure. The zero value begins with the shortest pause.
type Backoff struct{ pause time.Duration }

const maxBackoff = 5 * time.Second

// Sleep waits about twice as long as its previous call did, up to five seconds. If ctx ends first, it returns the
// context's error.
func (b *Backoff) Sleep(ctx context.Context) error {
	b.pause = min(maxBackoff, 2*b.pause+10*time.Millisecond)
	return Sleep(ctx, b.pause)
}

// Reset makes the next pause the shortest again.
func (b *Backoff) Reset() { b.pause = 0 }

// Sleep waits for d, and returns nil. If ctx ends first, it returns the context's error.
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

// slowPoll is the duration from which one poll of the store counts as slow. If a [Wait] times out during a slow poll,
// the database may be at fault, so the Wait returns the store's error unchanged.
const slowPoll = time.Second

// A Wait polls the store until a condition is met or the context ends, and gives a timeout a helpful error text. The
// store's own timeout error advises checking the database, which misleads if the condition just was not met in time. So
// a Wait uses the text in its field Pending instead, unless the store was slow or has never answered.
type Wait struct {
	// Pending is the error text for a wait that times out. It says what has not happened, such as "eventlog: no event
	// has come".
	Pending string

	hasAnswer bool // at least one poll of the store has succeeded during this wait
}

// Look calls poll once, and returns its error. poll must read the store without blocking. If poll fails because ctx has
// ended, the error gets the text w.Pending, which says what the caller was waiting for. The error stays unchanged if
// the store was slow or has never answered.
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

// A Condition describes a state of the store that [Wait.Until] polls for, and how to poll.
type Condition struct {
	// Check queries the store once, and reports whether the awaited condition is met. pause is how long [Wait.Until]
	// will sleep before the next check if it is not.
	Check func(pause time.Duration) (isMet bool, err error)

	// MaxPause is the longest pause between two calls of Check. The pauses begin at a millisecond, and double.
	MaxPause time.Duration

	// Tolerate reports whether polling continues after Check has returned err. If Tolerate is nil, any error ends the
	// wait.
	Tolerate func(err error) bool

	// KeepsContextError makes [Wait.Until] return the plain context error if the context ends between two polls. By
	// default, that error is wrapped in a text that says what was awaited. Set it if callers may compare the error with
	// ==.
	KeepsContextError bool

	// Store is the store or transaction that Check reads. If it is a transaction and the wait times out, the error adds
	// that nobody else sees the transaction's writes yet.
	Store any
}

// Until calls c.Check repeatedly until the condition is met, the check fails, or ctx ends. The functions in c may
// change w.Pending, the error text for a timeout.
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

// StillPending rewords a timeout or cancellation error to say what the caller was waiting for. If the end of ctx has
// caused err, the result has the text pending. Otherwise err is returned unchanged.
//
// The result still matches err in [errors.Is] and [errors.As]. But it unwraps to the context's error, so that a log of
// the whole error chain does not blame the store for an ordinary timeout.
func StillPending(ctx context.Context, pending string, err error) error {
	if err == nil || ctx == nil || ctx.Err() == nil || !errors.Is(err, ctx.Err()) {
		return err
	}
	return &pendingError{pending: pending, ended: countersign.ContextError(ctx), ofStore: err}
}

type pendingError struct {
	pending string
	ended   error // the error of the context whose end has stopped the wait
	ofStore error // the store's original error, which errors.Is and errors.As still match
}

func (e *pendingError) Error() string { return fmt.Sprintf("%s: %v", e.pending, e.ended) }

func (e *pendingError) Unwrap() error { return e.ended }

func (e *pendingError) Is(target error) bool { return errors.Is(e.ofStore, target) }

func (e *pendingError) As(target any) bool { return errors.As(e.ofStore, target) }

// ErrNested means that a store was called from inside one of its own transactions. store.ErrNestedTransaction matches
// it in [errors.Is], so that packages which can't import package store can detect that error.
var ErrNested = errors.New("the call was made inside a transaction")

const waitAfterCommit = "wait after the commit, with the store and a context from outside the transaction's function"

// ExplainWaitInTx rewords store.ErrNestedTransaction to say that a call can't wait for other work inside a transaction.
// The original text advises passing the transaction to the call, which does not help a call that waits. Other errors,
// and nil, are returned unchanged.
func ExplainWaitInTx(err error) error {
	if !errors.Is(err, ErrNested) {
		return err
	}
	return &waitInTxError{ofStore: err}
}

// A waitInTxError says that a call can't wait for other work inside a transaction. It matches the store's original
// error, ofStore, in [errors.Is] and [errors.As]. It has no Unwrap method, so that logs don't show the misleading
// advice in the original error's text.
type waitInTxError struct{ ofStore error }

func (e *waitInTxError) Error() string {
	return "store: a call can't wait inside a transaction, because others don't see its writes yet and may need its locks: " +
		waitAfterCommit
}

func (e *waitInTxError) Is(target error) bool { return errors.Is(e.ofStore, target) }

func (e *waitInTxError) As(target any) bool { return errors.As(e.ofStore, target) }
