package rows

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// A rowSession delivers messages whose handlers write rows of the user's, and verifies what they leave behind.
type rowSession struct {
	suite.T
	db       *session.Database
	hooks    suite.Harness
	actor    *session.Handle // runs the handlers
	observer *session.Handle // reads what is stored, as another process
	hasJobs  bool            // without a work queue, handlers record no job
	lastID   atomic.Int64
}

// newRowSession fails the case if the hooks of the harness don't work.
func newRowSession(db *session.Database) *rowSession {
	db.T.Helper()
	checkFields(db.T, db.Harness)
	s := &rowSession{T: db.T, db: db, hooks: db.Harness}
	s.openHandles()
	s.checkRowHooks()
	s.hasJobs = store.CapabilitiesOf(s.actor.Backend).Queues
	if s.hasJobs {
		register := trigger.RegisterTriggers{EventStore: countersign.DefaultScope().EventStore, Triggers: []trigger.Trigger{sample.AnyPayload(followUp.Trigger())}}
		if _, err := s.observer.RegisterTriggers(s.Context(), register); err != nil {
			s.Fatalf("register the trigger of follow-up jobs: %v", err)
		}
	}
	return s
}

func (s *rowSession) openHandles() {
	s.Helper()
	s.actor = s.db.Handle()
	s.observer = s.db.Handle()
}

func (s *rowSession) newMessage(way rowWay) *rowMessage {
	return &rowMessage{way: way, id: fmt.Sprint("message-", s.lastID.Add(1))}
}

// play delivers a new message with a script, verifies it, and repeats it. It returns the first delivery.
func (s *rowSession) play(ctx context.Context, way rowWay, script rowScript) *rowDelivery {
	s.Helper()
	m := s.newMessage(way)
	d := s.deliver(ctx, s.actor, m, script)
	s.requireDisturbance(d)
	s.verifyAndRepeat(s.actor, m, script.cause)
	return d
}

// requireDisturbance fails if a delivery has not come as far as its script's event, and so has tested nothing.
func (s *rowSession) requireDisturbance(d *rowDelivery) {
	s.Helper()
	if d.disturbed == nil {
		s.failDelivery(d, "the handler has not come that far, although nothing had gone wrong yet", causeOfUnusableHandle)
	}
}

const (
	causeOfUnusableHandle = "an earlier transaction has given its connection back to the pool in a failed state, or still holds its locks."
	CauseOfLateCommit     = "a connection went back to the pool with its transaction open, and the next transaction has committed that; or LockMessage misses the answer."
)

// verifyAndRepeat verifies a message, delivers it again, and verifies it again. Pools usually hand out the connection that came back
// last, so on the same handle the repetition meets whatever the first delivery has left in it.
func (s *rowSession) verifyAndRepeat(hd *session.Handle, m *rowMessage, cause string) {
	s.Helper()
	s.verify(m, cause)
	s.deliverUntilSettled(hd, m)
	s.verify(m, CauseOfLateCommit)
}

// deliverUntilSettled delivers a message to a careful handler until it can be acknowledged.
func (s *rowSession) deliverUntilSettled(hd *session.Handle, m *rowMessage) {
	s.Helper()
	d, _ := session.RetryUntilDone(s.Context(), func() (*rowDelivery, error) {
		d := s.deliver(s.Context(), hd, m, rowScript{event: "nothing goes wrong"})
		return d, d.obstacle()
	})
	switch {
	case d.isAckSafe:
	case d.obstacle() == nil:
		s.failDelivery(d, "the transaction is committed, but AckSafe of its result is false", "the backend does not call the function that engine.Join returns.")
	default:
		s.failDelivery(d, "the message can't be settled", causeOfUnusableHandle)
	}
}

// isWorthRepeating reports whether an error tells the caller to try again.
func isWorthRepeating(err error) bool {
	return errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome)
}

// A hook that does nothing would let every backend pass, and one that writes outside of the transaction would let each one fail. So
// the cases check the hooks before they rely on them.

// TakenRow is the id of a row that exists in each session.
const TakenRow = "taken"

// checkFields fails if the harness has only some of the hooks that belong together.
func checkFields(t suite.T, h suite.Harness) {
	t.Helper()
	switch {
	case h.WriteRow == nil && h.CountRows == nil:
		t.Fatalf("Harness.WriteRow and Harness.CountRows are nil. Set both: without rows of the user's, the suite can't see what Harness.Endings do")
	case h.WriteRow == nil:
		t.Fatalf("Harness.CountRows is set, but Harness.WriteRow is nil. Set both")
	case h.CountRows == nil:
		t.Fatalf("Harness.WriteRow is set, but Harness.CountRows is nil. Set both")
	}
	for _, name := range slices.Sorted(maps.Keys(h.Endings)) {
		if h.Endings[name] == nil {
			t.Fatalf("Harness.Endings[%q] is nil", name)
		}
	}
}

// checkRowHooks commits one row, rolls one back, and writes the first one again.
func (s *rowSession) checkRowHooks() {
	s.Helper()
	fail := func(problem, cause string) {
		s.Helper()
		s.Fatalf("%s.\n%s%s", problem, suite.CauseLabel, cause)
	}
	if s.countRows(TakenRow) != 0 {
		fail("Harness.CountRows finds a row in a new database", "Harness.New does not create an empty table, or CountRows returns a constant.")
	}
	if err := s.writeAlone(TakenRow, nil); err != nil {
		fail("a transaction with one call of Harness.WriteRow has failed: "+err.Error(),
			"Harness.New does not create the table. If the statement has waited for a lock, WriteRow writes outside of the transaction.")
	}
	if s.countRows(TakenRow) != 1 {
		fail("Harness.CountRows does not find exactly one row after Harness.WriteRow and a commit",
			"WriteRow does nothing, the hooks use different tables or databases, or Atomically does not commit the user's statements.")
	}
	const undone = "undone"
	if s.countRows(undone) != 0 {
		fail("Harness.CountRows finds a row that was never written", "it counts all rows, and not those with the given id.")
	}
	_ = s.writeAlone(undone, model.ErrBody)
	if s.countRows(undone) != 0 {
		fail("a row of Harness.WriteRow is stored although its transaction was rolled back",
			"WriteRow writes outside of the transaction, for example through the pool; or the table has no transactions; or Atomically commits after an error.")
	}
	if s.writeAlone(TakenRow, nil) == nil {
		fail("Harness.WriteRow has written an id twice without an error", "id is not the table's primary key, or WriteRow drops the statement's error.")
	}
}

// writeAlone writes a row in a transaction of its own, whose body then returns end.
func (s *rowSession) writeAlone(id string, end error) error {
	return s.actor.Backend.(store.Transactor).Atomically(s.Context(), func(ctx context.Context, tx store.Backend) error {
		if err := s.hooks.WriteRow(ctx, s.actor.Backend, tx, id); err != nil {
			return err
		}
		return end
	})
}

// checkEnding fails if the transaction survives an ending, with the row that it had written before.
func (s *rowSession) checkEnding(name string) {
	s.Helper()
	d := s.play(s.Context(), throughAtomically, s.endingScript(name, justAfter(firstRow), ignoresErrors))
	if s.countRows(d.disturbed.idOf(firstRow)) > 0 {
		s.Fatalf("Harness.Endings[%q] has not ended the transaction: a row that was written before it is committed. It returned: %v.\n%s%s",
			name, d.disturbance, suite.CauseLabel, "it only makes one statement fail, ends another transaction, or returns before the server has rolled back.")
	}
}

// A rowWay is one of the ways in which users get a transaction for their rows.
type rowWay string

const (
	throughAtomically rowWay = "Atomically"
	throughOnceDo     rowWay = "once.Do" // on the backend's InTx
	throughOnceIn     rowWay = "once.In" // inside of Atomically
)

// ways returns those that the backend has, the simplest first.
func (s *rowSession) ways() []rowWay {
	s.Helper()
	ways := []rowWay{throughAtomically}
	hasAnswers, err := session.HasOnce(s.Context(), s.observer.Backend)
	if err != nil {
		s.Fatalf("run an empty transaction: %v", err)
	}
	if hasAnswers {
		ways = append(ways, throughOnceDo)
	}
	if HasOnceIn(s.Context(), s.observer.Backend) {
		ways = append(ways, throughOnceIn)
	}
	return ways
}

// HasOnceIn reports whether [once.In] accepts the backend's transactions. It writes nothing. If In fails for another reason, the
// result is true, so that the cases report it.
func HasOnceIn(ctx context.Context, b suite.Backend) (has bool) {
	db, ok := b.(store.Transactor)
	if !ok {
		return false
	}
	_ = db.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		if answers, ok := tx.(once.Tx); ok {
			_, err := once.In(ctx, answers, once.Message{Handler: "probe", ID: "probe"}, func(context.Context) (bool, error) { return true, nil })
			_, isMisused := errors.AsType[*once.UsageError](err)
			has = !isMisused && !errors.Is(err, errors.ErrUnsupported)
		}
		return model.ErrBody
	})
	return has
}

// inTxOf returns the method that [once.Do] calls when a user passes the backend to it. That takes reflection, because each backend's
// InTx has its own type of transaction. If there is no such method, Atomically stands in for it.
func inTxOf(b suite.Backend) store.Transactor {
	method := reflect.ValueOf(b).MethodByName("InTx")
	if method.IsValid() && isInTx(method.Type()) {
		return reflectedInTx{method}
	}
	return b.(store.Transactor)
}

// isInTx reports whether a method is that of a [once.Database] whose transactions are a [store.Backend].
func isInTx(method reflect.Type) bool {
	if !takesContextAndOne(method) || !takesContextAndOne(method.In(1)) {
		return false
	}
	tx := method.In(1).In(1)
	return tx.Implements(reflect.TypeFor[store.Backend]()) && tx.Implements(reflect.TypeFor[once.Tx]())
}

// takesContextAndOne reports whether f is a func(context.Context, X) error, for any X.
func takesContextAndOne(f reflect.Type) bool {
	if f.Kind() != reflect.Func || f.NumIn() != 2 || f.NumOut() != 1 {
		return false
	}
	return f.In(0) == reflect.TypeFor[context.Context]() && f.Out(0) == reflect.TypeFor[error]()
}

type reflectedInTx struct{ method reflect.Value }

// Atomically implements [store.Transactor].
func (r reflectedInTx) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	typedBody := reflect.MakeFunc(r.method.Type().In(1), func(args []reflect.Value) []reflect.Value {
		err := body(args[0].Interface().(context.Context), args[1].Interface().(store.Backend))
		return []reflect.Value{reflect.ValueOf(&err).Elem()}
	})
	results := r.method.Call([]reflect.Value{reflect.ValueOf(ctx), typedBody})
	err, _ := results[0].Interface().(error)
	return err
}
