package selftest

import (
	"context"
	"errors"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/storetest/internal/cases/rows"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// withRows adds sound hooks to the harness of a broken store, and then lets the fault change them. A row of the user's is an owner
// with one event, so that it passes through the faults of requests and of the wire.
func (f fault) withRows(h suite.Harness) suite.Harness {
	h.WriteRow = func(ctx context.Context, _ suite.Backend, tx store.Backend, id string) error {
		return insertOwner(ctx, tx, id)
	}
	h.CountRows = func(ctx context.Context, b suite.Backend, id string) (int, error) {
		img, err := b.(store.Store).LoadOwner(ctx, durable.LoadOwner{Owner: id, Parts: &durable.Parts{}})
		if _, isUnknown := errors.AsType[*durable.UnknownOwnerError](err); isUnknown {
			return 0, nil
		}
		return int(img.Position), err
	}
	h.Endings = map[string]suite.Ending{"deadlock": endVisibly}
	if f.rows != nil {
		f.rows(&h)
	}
	return h
}

var (
	errDeadlock     = &store.BusyError{Err: errors.New("deadlock")}
	errDuplicateKey = errors.New("duplicate key")
)

func insertOwner(ctx context.Context, db store.Store, id string) error {
	head, err := db.CreateOwner(ctx, durable.CreateOwner{Owner: id, Mode: durable.EventHistory})
	if err != nil {
		return err
	}
	if head.Position > 0 {
		return errDuplicateKey
	}
	_, err = db.CommitOwner(ctx, durable.Commit{Owner: id, Fence: head.Fence, Inbox: durable.Inbox{ID: "insert"}, State: sample.StateOf(durable.EventHistory, "row")})
	return err
}

// endVisibly ends a transaction so that the engine knows.
func endVisibly(ctx context.Context, _ suite.Backend, tx store.Backend) error {
	return engine.Exec(ctx, tx.(*broken).Backend.(*memory.Tx).Tx, func(context.Context, driver.Tx) error { return errDeadlock })
}

// A connection is a model of one to MySQL. The server can roll its transaction back, and later statements succeed all the same.
type connection struct {
	tx       *broken // what the body has
	finish   func(verdict error) error
	rows     int  // that the body has written
	isKilled bool // and no statement has met that yet
	wasEnded bool
}

// begin begins a transaction of the sound store, which lasts until finish is called.
func (c *connection) begin() {
	begun, verdicts, done := make(chan store.Backend), make(chan error), make(chan error)
	go func() {
		done <- c.tx.handle.Atomically(context.Background(), func(_ context.Context, tx store.Backend) error {
			begun <- tx
			return <-verdicts
		})
	}()
	c.tx.Backend = <-begun
	c.tx.Tx = c.tx.Backend.(once.Tx)
	c.tx.carry()
	c.finish = func(verdict error) error {
		verdicts <- verdict
		return <-done
	}
}

// endOnTheServer rolls back, and tells nobody.
func (c *connection) endOnTheServer() {
	_ = c.finish(errDeadlock)
	c.wasEnded = true
	c.begin()
}

func connectionOf(tx store.Backend) *connection { return tx.(*broken).local.Load().(*connection) }

// A carelessServer says how a store whose transactions are a [connection] differs from a sound one.
type carelessServer struct {
	autocommits bool                     // after the end, statements commit by themselves; otherwise they begin another transaction
	misses      func(c *connection) bool // the ends that the store does not notice; nil is all
	isSilent    bool                     // no statement reports the end
}

func (s carelessServer) fault() fault {
	return fault{atomically: s.atomically, rows: s.changeHooks}
}

func (s carelessServer) atomically(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) (err error) {
	c := &connection{tx: b.within(nil)}
	c.tx.local.Store(c)
	c.begin()
	b.data.put("last connection", c)
	err = rows.ErrHandlerPanic // unless body returns
	defer func() {
		if s.autocommits && c.wasEnded {
			_ = c.finish(nil)
		} else {
			err = c.finish(err)
		}
	}()
	if err := body(ctx, c.tx); err != nil {
		return err
	}
	return store.CheckContext(ctx)
}

func (s carelessServer) changeHooks(h *suite.Harness) {
	h.WriteRow = func(ctx context.Context, _ suite.Backend, tx store.Backend, id string) error {
		connectionOf(tx).rows++
		return insertOwner(ctx, tx, id)
	}
	h.Endings["deadlock"] = func(ctx context.Context, b suite.Backend, tx store.Backend) error {
		c := connectionOf(tx)
		if s.misses != nil && !s.misses(c) {
			return endVisibly(ctx, b, tx)
		}
		c.endOnTheServer()
		if s.isSilent {
			return nil
		}
		return errDeadlock
	}
}

// missesTheEndAfter returns a store that notices each end but the one after so many rows.
func missesTheEndAfter(rows int) fault {
	return carelessServer{misses: func(c *connection) bool { return c.rows == rows }}.fault()
}

// endsInARequest returns a store that meets the end of a killed session in its own request for the job, reports it, and goes on.
func endsInARequest() fault {
	f := carelessServer{}.fault().withHooks(func(h *suite.Harness) {
		h.Endings["deadlock"] = func(_ context.Context, _ suite.Backend, tx store.Backend) error {
			connectionOf(tx).isKilled = true
			return nil
		}
	})
	f.call = instead(func(_ context.Context, b *broken, r occurrence.RecordOccurrences, next func(occurrence.RecordOccurrences) (any, error)) (any, error) {
		if c := connectionOf(b); c.isKilled {
			c.endOnTheServer()
			return nil, errNotSent
		}
		return next(r)
	}).call
	return f
}

// endsAfterDuplicates returns a store whose server rolls back after a failed statement.
func endsAfterDuplicates() fault {
	return carelessServer{}.fault().withHooks(func(h *suite.Harness) {
		h.WriteRow = func(ctx context.Context, _ suite.Backend, tx store.Backend, id string) error {
			err := insertOwner(ctx, tx, id)
			if errors.Is(err, errDuplicateKey) {
				connectionOf(tx).endOnTheServer()
			}
			return err
		}
	})
}

// withHooks returns a fault with other changes to the hooks.
func (f fault) withHooks(change func(h *suite.Harness)) fault {
	f.rows = change
	return f
}

func hooks(change func(h *suite.Harness)) fault { return fault{rows: change} }

// changesResult returns a fault that changes the error of each transaction.
func changesResult(change func(error) error) fault {
	return fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		return change(b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error { return body(ctx, b.within(tx)) }))
	}}
}

// commitAfterPanic passes a panic on, but commits first.
func commitAfterPanic(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
	var panicked any
	err := b.handle.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		defer func() { panicked = recover() }()
		return body(ctx, b.within(tx))
	})
	if panicked != nil {
		panic(panicked)
	}
	return err
}

// holdsRowsBack returns a store that sends the user's rows only with a commit. A rollback drops them, but one to a savepoint does not.
// With keepsAfterPanic, the rows of a body that panics stay in the connection, and the handle's next commit sends them.
func holdsRowsBack(keepsAfterPanic bool) fault {
	type held struct{ handle *broken }
	take := func(tx *broken) []string {
		ids, _ := tx.data.get(held{tx.outside}).([]string)
		tx.data.put(held{tx.outside}, nil)
		return ids
	}
	return fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		return b.handle.Atomically(ctx, func(ctx context.Context, sound store.Backend) error {
			tx := b.within(sound)
			if !keepsAfterPanic {
				take(tx)
			}
			err := body(ctx, tx)
			for _, id := range take(tx) {
				if err == nil {
					err = insertOwner(ctx, tx, id)
				}
			}
			return err
		})
	}}.withHooks(func(h *suite.Harness) {
		h.WriteRow = func(_ context.Context, _ suite.Backend, tx store.Backend, id string) error {
			in := tx.(*broken)
			in.data.put(held{in.outside}, append(take(in), id))
			return nil
		}
	})
}

const (
	rowHooks        = "rows/hooks_work_in_the_transaction"
	rowsOfTx        = "rows/follow_the_outcome_of_a_transaction"
	rowsOfDo        = "rows/follow_the_outcome_of_once_do"
	rowsOfIn        = "rows/follow_the_outcome_of_once_in"
	rowsOfBatches   = "rows/of_several_messages_stay_apart"
	rowsOfCommits   = "rows/follow_failed_and_unknown_commits"
	rowsAfterTheEnd = "rows/are_not_written_after_the_end"
	rowsAtOnce      = "rows/of_concurrent_deliveries_are_written_once"
	rowsInDeadlock  = "rows/stay_whole_in_a_deadlock"
	endedTx         = "rows/stay_whole_if_the_server_ends_a_transaction"
	endedDo         = "rows/stay_whole_if_the_server_ends_once_do"
	endedIn         = "rows/stay_whole_if_the_server_ends_once_in"
	rowsOnTheWire   = "wire/each_message_of_a_handler_with_rows_lost"
	rowsOfKill      = "kill/rows_and_answers_survive_together"
	allEndings      = endedTx + " " + endedDo + " " + endedIn
)

// An explainedMutant also has a text that the failure of each of its cases must contain.
type explainedMutant struct {
	mutant
	says string
}

const saysPartial = "only a part of the transaction is stored"

var explainedRowMutants = []explainedMutant{
	{mutant{"commits each statement after the server has rolled back", allEndings, carelessServer{autocommits: true}.fault()}, rows.CauseOfUnnoticedEnd},
	{mutant{"commits another transaction after the server has rolled back", allEndings, carelessServer{}.fault()}, rows.CauseOfUnnoticedEnd},
	{mutant{"misses an end that no statement reports", allEndings, carelessServer{isSilent: true}.fault()}, saysPartial},
	{mutant{"goes on after a request of its own has met the end", allEndings, endsInARequest()}, saysPartial},
	{mutant{"misses an end after the last row of a transaction", endedTx, missesTheEndAfter(2)}, "reported success, but nothing is stored"},
	{mutant{"misses an end just before the answer", endedDo, missesTheEndAfter(2)}, "this is stored: the answer. This is missing: the first row"},
	{mutant{"misses an end at the end of a savepoint", endedIn, missesTheEndAfter(3)}, saysPartial},
	{mutant{"keeps the row of one failed message among several", rowsOfBatches, holdsRowsBack(false)}, rows.CauseOfWrongSavepoint},
	{mutant{"misses an end after a savepoint", endedIn, missesTheEndAfter(4)}, "reported success, but nothing is stored"},
	{mutant{"goes on after a failed statement has ended the transaction", rowsOfTx + " " + rowsOfDo + " " + rowsOfIn + " " + rowsInDeadlock, endsAfterDuplicates()}, rows.RemedyOfEnd},
	{mutant{"goes on with a new connection after a kill", rowsOfKill, carelessServer{}.fault().withHooks(func(h *suite.Harness) {
		h.Kill = func(_ context.Context, b suite.Backend) error {
			b.(*broken).data.get("last connection").(*connection).endOnTheServer()
			return nil
		}
	})}, saysPartial},
	{mutant{"gives the server's error no kind", endedDo, changesResult(func(err error) error {
		if errors.Is(err, errDeadlock) {
			return errkind.Without(err)
		}
		return err
	})}, rows.CauseOfWrongKind},
	{mutant{"takes a duplicate key of the user's for a conflict", rowsOfDo, changesResult(func(err error) error {
		if errors.Is(err, errDuplicateKey) {
			return &store.BusyError{}
		}
		return err
	})}, rows.CauseOfRetriedDuplicate},

	{mutant{"has savepoints that leave the user's rows out", rowsOfIn, holdsRowsBack(false)}, rows.CauseOfKeptFailure},
	{mutant{"gives a connection back with the rows of a panic", rowsOfTx + " " + rowsOfDo, holdsRowsBack(true)}, rows.CauseOfLateCommit},
	{mutant{"commits the user's rows after a panic", rowsOfTx + " " + rowsOfDo + " " + rowsOfIn, fault{atomically: commitAfterPanic}}, rows.CauseOfKeptPanic},
	{mutant{"commits what was written before the context ended", rowsOfTx, fault{atomically: func(ctx context.Context, b *broken, body func(context.Context, store.Backend) error) error {
		return b.handle.Atomically(context.WithoutCancel(ctx), func(_ context.Context, tx store.Backend) error { return body(ctx, b.within(tx)) })
	}}}, rows.CauseOfEndedCtx},
	{mutant{"takes the unknown commit of rows for a failed one", rowsOfCommits, changesResult(func(err error) error {
		if errors.Is(err, countersign.ErrUnknownOutcome) {
			return errNotSent
		}
		return err
	})}, "the error says that nothing was written"},
	{mutant{"sends the statements of an ended transaction to the pool", rowsAfterTheEnd, hooks(func(h *suite.Harness) {
		h.WriteRow = func(ctx context.Context, b suite.Backend, tx store.Backend, id string) error {
			if err := insertOwner(ctx, tx, id); !errors.Is(err, store.ErrTxDone) {
				return err
			}
			return insertOwner(context.Background(), b.(store.Store), id)
		}
	})}, rows.CauseOfLateWrite},
	{mutant{"misses the answer of a concurrent delivery, and keeps the first", rowsAtOnce, fault{call: func(ctx context.Context, b *broken, req any, next next) (any, error) {
		switch req := req.(type) {
		case once.Key:
			if req.BodySum != [32]byte{} { // of a delivery
				return nil, nil
			}
		case once.Record:
			if found, _ := b.Tx.LockMessage(ctx, req.Key); found != nil {
				return nil, nil
			}
		}
		return next(ctx, req)
	}}}, rows.CauseOfSecondEffect},
	{mutant{"takes the lost commit of rows for done", rowsOnTheWire, fault{wire: wireFault{surely: true}}}, rows.CauseOfLostMessage},
	{mutant{"takes a lost reply to the commit of rows for a failure", rowsOnTheWire, fault{wire: wireFault{surelyNot: true, inTx: true}}}, "the error says that nothing was written"},

	{mutant{"has no hook to count rows", rowHooks + " " + rowsOnTheWire + " " + rowsOfKill, hooks(func(h *suite.Harness) { h.CountRows = nil })}, "Harness.CountRows is nil"},
	{mutant{"has no hook to write rows", rowHooks, hooks(func(h *suite.Harness) { h.WriteRow = nil })}, "Harness.WriteRow is nil"},
	{mutant{"has endings without rows", rowHooks, hooks(func(h *suite.Harness) { h.WriteRow, h.CountRows = nil, nil })}, "can't see what Harness.Endings do"},
	{mutant{"has an ending that is nil", rowHooks, hooks(func(h *suite.Harness) { h.Endings["kill"] = nil })}, `Harness.Endings["kill"] is nil`},
	{mutant{"has a hook that writes no row", rowHooks + " " + endedDo, hooks(func(h *suite.Harness) {
		h.WriteRow = func(context.Context, suite.Backend, store.Backend, string) error { return nil }
	})}, "WriteRow does nothing"},
	{mutant{"has a hook that writes outside of the transaction", rowHooks, hooks(func(h *suite.Harness) {
		h.WriteRow = func(_ context.Context, b suite.Backend, _ store.Backend, id string) error {
			b.(*broken).data.put(id, 1)
			return nil
		}
		h.CountRows = func(_ context.Context, b suite.Backend, id string) (int, error) {
			n, _ := b.(*broken).data.get(id).(int)
			return n, nil
		}
	})}, "WriteRow writes outside of the transaction"},
	{mutant{"has a hook that waits for its own transaction", rowHooks, hooks(func(h *suite.Harness) {
		h.WriteRow = func(ctx context.Context, b suite.Backend, _ store.Backend, id string) error {
			return insertOwner(ctx, b.(store.Store), id)
		}
	})}, "WriteRow writes outside of the transaction"},
	{mutant{"has a hook that always counts one row", rowHooks, hooks(func(h *suite.Harness) {
		h.CountRows = func(context.Context, suite.Backend, string) (int, error) { return 1, nil }
	})}, "CountRows returns a constant"},
	{mutant{"has a hook that ignores the id", rowHooks, hooks(func(h *suite.Harness) {
		count := h.CountRows
		h.CountRows = func(ctx context.Context, b suite.Backend, _ string) (int, error) { return count(ctx, b, rows.TakenRow) }
	})}, "it counts all rows"},
	{mutant{"has a hook that drops errors", rowHooks, hooks(func(h *suite.Harness) {
		h.WriteRow = func(ctx context.Context, _ suite.Backend, tx store.Backend, id string) error {
			_ = insertOwner(ctx, tx, id)
			return nil
		}
	})}, "drops the statement's error"},
	{mutant{"has an ending that ends nothing", allEndings, hooks(func(h *suite.Harness) {
		h.Endings["deadlock"] = func(context.Context, suite.Backend, store.Backend) error { return errDeadlock }
	})}, `Harness.Endings["deadlock"] has not ended the transaction`},
}

var rowMutants = func() (all []mutant) {
	for _, m := range explainedRowMutants {
		all = append(all, m.mutant)
	}
	return all
}()

func TestFailuresOfRowsNameTheirCause(t *testing.T) {
	for _, m := range explainedRowMutants {
		t.Run(m.name, func(t *testing.T) {
			for name := range strings.FieldsSeq(m.found) {
				failures := strings.Join(caseNamed(t, name).Try(t.Context(), m.fault.harness()).Failures, "\n")
				if !strings.Contains(failures, m.says) {
					t.Errorf("%s: want a failure with %q, got:\n%s", name, m.says, failures)
				}
			}
		})
	}
}

// A [connection] is not to blame for what its mutants show.
func TestConnectionThatNoticesEachEndKeepsThePromise(t *testing.T) {
	careful := carelessServer{misses: func(*connection) bool { return false }}
	for name := range strings.FieldsSeq(allEndings + " " + rowsOfTx + " " + rowsOfDo + " " + rowsOfIn) {
		if v := caseNamed(t, name).Try(t.Context(), careful.fault().harness()); v.Failed() {
			t.Errorf("%s: %s", name, v.Failures)
		}
	}
}

// forgetfulInTx has a sound Atomically, and an InTx that commits after an error.
type forgetfulInTx struct{ *broken }

func (b forgetfulInTx) InTx(ctx context.Context, body func(context.Context, *broken) error) (err error) {
	return errors.Join(b.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		err = body(ctx, tx.(*broken))
		return nil
	}), err)
}

func TestOnceDoIsTestedOnTheBackendsInTx(t *testing.T) {
	h := goodHarness()
	h.New = narrow(goodHarness(), func(b *broken) suite.Backend { return forgetfulInTx{b} }).New
	for name, wantsFailure := range map[string]bool{rowsOfTx: false, rowsOfDo: true} {
		if v := caseNamed(t, name).Try(t.Context(), h); v.Failed() != wantsFailure {
			t.Errorf("%s: want a failure: %t, got %q", name, wantsFailure, v.Failures)
		}
	}
}
