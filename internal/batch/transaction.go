package batch

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"slices"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/internal/runner"
)

// # The transaction of a batch
//
//  1. Insert an answer for each new message.
//  2. Run the handler on those messages, each with its own context. Roll back unless it has seen them all.
//  3. Label the answers with the data subjects that the handler has named, and commit.
//
// If it is unknown whether the commit has succeeded, the transaction begins again, and step 1 finds out.
//
// Unlike once.Do, a batch locks no messages, because a Postgres server has room for only some thousand advisory locks.
// The primary key of the answers takes their place. Of two transactions that insert the same answer, only one commits,
// and the other is repeated and finds a duplicate. That also holds if one is a once.Do, of any release. The answers
// come before the handler, so that two batches meet there, before either has locked a row of the user's. A once.Do
// inserts its answer last, so it can deadlock with a batch. The database then repeats one of the two.

// Repeats is how many times a transaction begins again while it is unknown whether it has committed.
const Repeats = 6

// A transaction is one try of a batch. The database can run its body several times.
type transaction struct {
	call  *Call
	batch []*entry

	wrappedTx reflect.Type  // the type of the transaction, if that is a user's
	hasBegun  bool          // the body has run
	verdicts  []Verdict     // of the last run
	loops     *loops        // of the handler's last run; nil if it has never run
	duration  time.Duration // of all runs
}

// handlerError marks an error of the handler. It unwraps, because InTx repeats the transaction after a deadlock.
type handlerError struct{ err error }

func (e *handlerError) Error() string { return e.err.Error() }
func (e *handlerError) Unwrap() error { return e.err }

var (
	errHandler   = errors.New("once: the handler of a batch has failed")
	errLeftEarly = errors.New("once: the handler has returned before the end of its batch")
)

// commit runs the transaction. Its error is errHandler if the handler has failed.
func (t *transaction) commit(ctx context.Context) error {
	began := time.Now()
	hasHandlerFailed, err := repeat.WhileUnknown(ctx, Repeats, func() (bool, error) {
		err := t.call.DB.InTx(runner.ForHandler(ctx), func(ofTx context.Context, tx any) error {
			return t.run(ctx, ofTx, tx)
		})
		if _, ok := errors.AsType[*handlerError](err); ok { // its kind says nothing about this transaction
			return true, nil
		}
		return false, err
	})
	t.duration = time.Since(began)
	if hasHandlerFailed {
		return errHandler
	}
	return err
}

// run is the body of the transaction. ofCall is the context of [Call.Run], and ctx that of the transaction.
func (t *transaction) run(ofCall, ctx context.Context, tx any) error {
	t.hasBegun = true
	p, ok := port.OfBackend(tx).(Port)
	if !ok {
		t.wrappedTx = cmp.Or(reflect.TypeOf(tx), reflect.TypeFor[any]())
		return nil
	}
	identities := make([]*Identity, len(t.batch))
	for i, e := range t.batch {
		identities[i] = &e.Identity
	}
	inserted, err := p.InsertAnswers(ctx, identities)
	if t.verdicts = inserted.Verdicts; err != nil || !slices.Contains(t.verdicts, New) {
		return err
	}

	loops := &loops{batch: t.batch, contexts: make([]context.Context, len(t.batch))}
	for i, e := range t.batch {
		if t.verdicts[i] == New {
			e.hasRun = true
			e.operation.begin(ofCall, t.call.Telemetry, e.Message)
			loops.contexts[i] = datasubject.ForHandler(e.operation.addTo(e.describeIn(ctx)))
		}
	}
	t.loops = loops
	if err := callShared(ctx, func(ctx context.Context) error { return t.call.Handle(ctx, tx, loops.all) }); err != nil {
		return &handlerError{err}
	}
	if !loops.areComplete() { // a commit would acknowledge messages that nobody has handled
		return &handlerError{errLeftEarly}
	}
	return p.LabelAnswers(ctx, inserted.At, loops.labels())
}

// isOutage reports whether no smaller batch could succeed after the error of [transaction.commit].
//
// Once the handler has begun, a message can cause almost any error: it can violate a deferred constraint, wait for a
// locked row, or break the connection. If the cause was an outage after all, the next batch fails before its handler.
func (t *transaction) isOutage(err error) bool {
	switch {
	case errors.Is(err, countersign.ErrRefused): // it could pass for the verdict on a message, so let once.Do explain it
		return false
	case t.hasBegun && errors.Is(err, runner.ErrBusy): // an open transaction of a rival may have one of the answers
		return false
	case t.loops == nil:
		return true
	}
	return errors.Is(err, runner.ErrDiskFull) || errors.Is(err, countersign.ErrUnknownOutcome)
}

// nowhere is the position of a failure outside the handler's loop.
const nowhere = -1

// failedAt returns the position of the message at which the handler has left its loop, or [nowhere].
func (t *transaction) failedAt(err error) int {
	if !errors.Is(err, errHandler) || t.loops.open.Load() == 0 {
		return nowhere
	}
	return int(t.loops.position.Load())
}

// loops watches how one run of the handler ranges over its batch. It can do so several times, and in any goroutine.
type loops struct {
	batch    []*entry
	contexts []context.Context // nil for the messages that are not new

	hasBegun atomic.Bool
	open     atomic.Int32 // the loops that have not reached their end
	position atomic.Int32 // of the latest message in such a loop
}

// all is the iterator that the handler gets.
func (l *loops) all(yield func(context.Context, int) bool) {
	l.hasBegun.Store(true)
	isOnlyLoop := l.open.Add(1) == 1
	for i, ctx := range l.contexts {
		if ctx == nil {
			continue
		}
		if isOnlyLoop { // keep the position of an earlier loop that was left
			l.position.Store(int32(i)) //nolint:gosec // at most MaxMessages
		}
		if !yield(ctx, l.batch[i].index) {
			return
		}
	}
	l.open.Add(-1)
}

// areComplete reports whether the handler has ranged over the batch, and has left none of its loops early.
func (l *loops) areComplete() bool { return l.hasBegun.Load() && l.open.Load() == 0 }

// labels returns the data subjects of the messages that have one.
func (l *loops) labels() (all []Label) {
	for i, ctx := range l.contexts {
		if ctx == nil {
			continue
		}
		if label := datasubject.Of(ctx); label.Subject != "" {
			all = append(all, Label{Key: &l.batch[i].Key, Label: label})
		}
	}
	return all
}
