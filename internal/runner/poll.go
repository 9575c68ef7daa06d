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
	// AttemptTimeout is the timeout of each write attempt. If it is not 0, attempts keep running after the caller's
	// context has ended. If that context ends between two attempts, one last attempt is made.
	//
	// Set it when you write a handler's result under a [Lease]. The store may still accept the result after the lease's
	// context has ended.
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

// A Wait polls the store until a condition is met or the context ends. On a timeout, its error has the text Pending,
// which says what has not happened. The store's own timeout error would wrongly advise checking the database. That
// error is kept only if the last poll was slow, or no poll has succeeded.
type Wait struct {
	// Pending is the error text for a wait that times out. It says what has not happened, such as "eventlog: no event
	// has come".
	Pending string

	hasAnswer bool // at least one poll of the store has succeeded during this wait
}

// Look calls poll once, and returns its error. poll must query the store without waiting for a change. If ctx ends and
// makes poll fail, Look rewords the error with w.Pending, a description of what the caller is waiting for. It keeps the
// original error if the database may be at fault: this poll was slow, or no earlier poll has succeeded.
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

	// Store is the store or transaction that Check queries. It only affects the text of a timeout error. For a
	// transaction, that text reminds the user that other connections can't see uncommitted writes.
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

// StillPending rewords err with the text pending, which says what the caller was waiting for. It does so only if err
// was caused by the timeout or cancellation of ctx. Other errors are returned unchanged.
//
// [errors.Is] and [errors.As] still find err in the result. But Unwrap returns the context's error, so that logs don't
// blame the store for an ordinary timeout.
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

// A waitInTxError is returned when a call that waits, for example for a job's result, is made inside a transaction. It
// replaces ofStore, the store's error for nested transactions, which [errors.Is] and [errors.As] still match. It has no
// Unwrap method, so that logs omit the text of ofStore, whose advice does not apply to a waiting call.
type waitInTxError struct{ ofStore error }

func (e *waitInTxError) Error() string {
	return "store: a call can't wait inside a transaction, because others don't see its writes yet and may need its locks: " +
		waitAfterCommit
}

func (e *waitInTxError) Is(target error) bool { return errors.Is(e.ofStore, target) }

func (e *waitInTxError) As(target any) bool { return errors.As(e.ofStore, target) }
