package rows

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/suite"
)

const CauseOfWrongSavepoint = "a rollback goes to another savepoint than its own, or does not take place. Give each savepoint its own name, " +
	"and roll back also after a panic and after the context has ended."

// A handlerFailure is a way in which a handler of once.In fails, while the transaction around it goes on.
type handlerFailure struct {
	event string
	fail  func(cancel context.CancelFunc) error
}

var handlerFailures = []handlerFailure{
	{"return an error", func(context.CancelFunc) error { return model.ErrBody }},
	{"panic", func(context.CancelFunc) error { panic(ErrHandlerPanic) }},
	{"outlast their own context", func(cancel context.CancelFunc) error {
		cancel()
		return context.Canceled
	}},
}

// A batchMessage is one of several messages in a transaction. Its handler writes a row, and then handles the inner messages.
type batchMessage struct {
	name  string
	fails bool
	inner []batchMessage
}

// mixedBatch has a failure after a success, around one, and inside of one.
var mixedBatch = []batchMessage{
	{name: "first"},
	{name: "second", fails: true, inner: []batchMessage{{name: "inside-second"}}},
	{name: "third", inner: []batchMessage{{name: "inside-third", fails: true}}},
}

// A batchRun is one run of the transaction's body.
type batchRun struct {
	session *rowSession
	tx      store.Backend
	failure handlerFailure
	id      string
	calls   []batchCall
}

// A batchCall is a call of once.In.
type batchCall struct {
	message *rowMessage // its id is also that of the row
	result  once.Result[bool]
	isKept  bool // it has succeeded, and so have the calls around it
}

// handleBatches handles several messages in one transaction. A failure must undo exactly its own handler, or else everything.
func handleBatches(s *rowSession) {
	for _, failure := range handlerFailures {
		var runs []*batchRun
		err := s.actor.Backend.(store.Transactor).Atomically(s.Context(), func(ctx context.Context, tx store.Backend) error {
			run := &batchRun{session: s, tx: tx, failure: failure, id: fmt.Sprint("batch-", s.lastID.Add(1))}
			runs = append(runs, run)
			run.handleAll(ctx, mixedBatch)
			return nil
		})
		if errors.Is(err, countersign.ErrUnknownOutcome) {
			continue
		}
		for i, run := range runs {
			run.verify(err == nil && i == len(runs)-1, err)
		}
	}
}

func (r *batchRun) handleAll(ctx context.Context, batch []batchMessage) {
	for _, m := range batch {
		message := &rowMessage{way: throughOnceIn, id: r.id + "-" + m.name}
		firstInner := len(r.calls)
		result, err := r.handle(ctx, m, message)
		r.calls = append(r.calls, batchCall{message: message, result: result, isKept: true})
		for i := firstInner; err != nil && i < len(r.calls); i++ {
			r.calls[i].isKept = false
		}
	}
}

func (r *batchRun) handle(ctx context.Context, m batchMessage, message *rowMessage) (_ once.Result[bool], err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer catchHandlerPanic(&err)
	return once.In(ctx, r.tx.(once.Tx), message.asOnce(), func(ctx context.Context) (bool, error) {
		if err := r.session.hooks.WriteRow(ctx, r.session.actor.Backend, r.tx, message.id); err != nil {
			return false, err
		}
		r.handleAll(ctx, m.inner)
		if m.fails {
			return false, r.failure.fail(cancel)
		}
		return true, nil
	})
}

// verify compares what is stored with what the calls have returned. err is that of the transaction.
func (r *batchRun) verify(isCommitted bool, err error) {
	s := r.session
	s.Helper()
	for _, call := range r.calls {
		want := isCommitted && call.isKept
		hasAnswer := s.readRecord(call.message) != nil
		hasRow := s.countRows(call.message.id) > 0
		if hasAnswer != want || hasRow != want || call.result.AckSafe() != want {
			s.Fatalf("a transaction calls once.In for several messages, goes on when some handlers %s, and returns %v. "+
				"The message %s has its row: %t, has its answer: %t, may be acknowledged: %t. Want %t for each.\n%s%s",
				r.failure.event, err, call.message.id, hasRow, hasAnswer, call.result.AckSafe(), want, suite.CauseLabel, CauseOfWrongSavepoint)
		}
	}
}
