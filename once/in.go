package once

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/store/driver"
)

// A Result is what [In] has made of a message.
type Result[Answer any] struct {
	Answer    Answer // the zero value after an error
	Duplicate bool   // the message was answered or refused before, and the handler did not run

	outcome *provisional // nil if the message has no outcome to acknowledge
}

// AckSafe reports whether you can acknowledge the message: it is answered or refused, and that is
// committed. It is false until you have called Committed of the transaction, or InTx has returned nil.
func (r Result[Answer]) AckSafe() bool { return r.outcome != nil && r.outcome.isCommitted() }

// In is [Do] in a transaction that you have begun and will commit. tx is the result of a store's Tx
// or TxSQL, or the transaction of its InTx. handle writes with your own transaction, and runs at most once.
//
// A nil error does not allow you to acknowledge the message yet. Commit, call Committed of tx, and ask
// [Result.AckSafe]. Commit after a [*RefusedError] too, or the refusal is not stored. [AckSafe] of that error is
// false until then.
//
// If handle fails, panics or refuses, what it wrote is rolled back to a savepoint, and your transaction
// can go on. Results of its own requests to tx are void then. MongoDB has no savepoints. There, In aborts your
// transaction, so that its commit fails, and stores a refusal in a transaction of its own. The same goes for other
// backends without savepoints, whose InTx stores the refusal before it returns.
//
// The errors are those of Do, but In repeats nothing. After a [countersign.ErrRetryable], roll back, and
// repeat the transaction or have the message delivered again. A delivery waits for the transaction of a
// concurrent one. On MongoDB, and on Postgres above READ COMMITTED, it gets a retryable error instead of
// that one's answer.
//
// handle must not end the transaction. Its commit fails on Postgres, and on SQLite with foreign keys on,
// except with glebarez' driver. Elsewhere it would commit rows without an answer, and In returns an error.
//
// A transaction can handle several messages, one after the other or inside a handler, with that handler's
// context. A call that overlaps with another gets a [*UsageError]. For an array of messages, use [DoAll]. On Postgres,
// each call of In holds an advisory lock until the commit, and the whole server has room for only some thousand.
// Beyond that, transactions fail with "out of shared memory".
func In[Answer any](ctx context.Context, tx Tx, m Message, handle func(ctx context.Context) (Answer, error)) (Result[Answer], error) {
	var h func(ctx context.Context) (any, error)
	if handle != nil {
		h = func(ctx context.Context) (any, error) {
			answer, err := handle(ctx)
			return &answer, err
		}
	}
	var answer Answer
	outcome, isDuplicate, err := doIn(ctx, tx, m, h, &answer)
	return Result[Answer]{Answer: answer, Duplicate: isDuplicate, outcome: outcome}, err
}

// doIn does the work of [In], as [do] does that of [Do].
func doIn(ctx context.Context, tx Tx, m Message, handle func(ctx context.Context) (any, error), answer any) (outcome *provisional, isDuplicate bool, err error) {
	if err := checkUsage(m.Handler, ctx != nil, tx != nil, handle != nil); err != nil {
		return nil, false, err
	}
	var stack *savepoint.Stack
	if p := port.Of(tx); p != nil {
		stack = p.Savepoints()
	}
	if stack == nil {
		return nil, false, &UsageError{Reason: fmt.Sprintf("In needs a transaction of package engine, and this %T is none: if it wraps one, let it embed that", tx)}
	}
	ctx, frame := stack.Push(ctx)
	if frame == nil {
		return nil, false, &UsageError{Reason: "another call of In is under way in the transaction, and the context is not its handler's"}
	}
	defer frame.Pop()

	db := &joined{tx: tx, frame: frame}
	hasRun := false
	inSavepoint := func(ctx context.Context, _ Tx) (any, error) {
		ctx, err := db.setSavepoint(ctx)
		if err != nil {
			return nil, err
		}
		hasRun = true
		return handle(ctx)
	}
	err = do(ctx, db, db, m, inSavepoint, answer)
	if !AckSafe(err) {
		return nil, false, err
	}
	outcome = &provisional{err: err, frame: frame, apart: db.apart}
	if err != nil {
		return outcome, !hasRun, outcome
	}
	return outcome, !hasRun, nil
}

// provisional is an outcome that may be acknowledged once it is committed. It is returned as an error
// only if it has one.
type provisional struct {
	err   error
	frame *savepoint.Frame
	apart Database[Tx] // nil unless it has stored the outcome
}

func (p *provisional) Error() string { return p.err.Error() }
func (p *provisional) Unwrap() error { return p.err }

func (p *provisional) isCommitted() bool {
	if late, ok := p.apart.(savepoint.Late); ok {
		return late.Settlement().Settled()
	}
	return p.apart != nil || p.frame.IsCommitted()
}

// isUncommitted reports whether err is an outcome of [In] that still waits for its commit.
func isUncommitted(err error) bool {
	outcome, ok := errors.AsType[*provisional](err)
	return ok && !outcome.isCommitted()
}

// joined is the [Database] of one call of [In]. Its transactions are parts of the caller's. The savepoint
// comes after the message's lock, so that a duplicate needs none, and a rollback keeps the lock.
type joined struct {
	tx    Tx
	frame *savepoint.Frame

	point  driver.Savepoint // nil unless it is set
	notSet error            // why it could not be set
	apart  Database[Tx]     // nil unless the rollback has ended the caller's transaction
}

func (j *joined) Telemetry() countersign.Telemetry { return telemetry.Of(j.tx) }

func (j *joined) setSavepoint(ctx context.Context) (context.Context, error) {
	ctx, j.point, j.notSet = j.frame.Savepoint(ctx)
	return ctx, j.notSet
}

// InTx implements [Database].
func (j *joined) InTx(ctx context.Context, body func(ctx context.Context, tx Tx) error) (err error) {
	if j.apart != nil {
		return j.apart.InTx(ctx, body)
	}
	defer func() { // also after a panic
		if j.point != nil {
			err = j.rollback(ctx, err)
		}
	}()
	err = body(ctx, j.tx)
	if j.notSet != nil {
		return j.notSet // the handler is not to blame
	}
	if err != nil || j.point == nil {
		return err
	}
	if err := j.point.Release(ctx); err != nil {
		return err
	}
	j.point = nil
	return nil
}

// rollback undoes the handler's writes, and returns the error to go on with.
func (j *joined) rollback(ctx context.Context, cause error) error {
	point := j.point
	j.point = nil
	j.frame.NoteRollback()
	err := point.Rollback(ctx, cause)
	if _, isRefusal := errors.AsType[*refusal](cause); isRefusal && err != nil {
		return err // the refusal can't be stored, or rests on a conflict that will pass
	}
	j.apart, _ = point.(Database[Tx])
	return cause
}
