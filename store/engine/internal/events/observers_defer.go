package events

import (
	"context"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	lockCursor  = table.NewQuery(schema.ObserverTable, "observer_key", "", table.Locked, table.Show("next replay_before fence"))
	eventNumber = table.NewQuery(schema.EventTable, "sequence_key number", "", table.Show("number"))
	moveCursor  = table.Setting(&schema.ObserverTable.Table, "next")
)

// DeferCursor moves an observer's cursor past an event, in the transaction that has handled that event. It reads
// nothing, and sends its write with the commit. It returns false if it can't do so, and has then done nothing.
//
// The commit fails, and the transaction runs again, unless [Events.SaveObserver] would have moved the cursor too: the
// observer must still have the fence and the cursor of known, and the event must exist, which it may not after a
// restore. Unlike that method, it leaves the lease to its renewals.
func DeferCursor(ctx context.Context, e *Events, known eventlog.ObserverState, event uint64) (bool, error) {
	name := known.Key.Named()
	if name.Sequence == Feed || known.ReplayBefore > 0 || event < known.Next {
		return false, nil
	}
	observer, hasObserver := txn.RecallKey(e.rows, schema.LockObserver, schema.ObserverRow{State: eventlog.ObserverState{Key: name}})
	sequence, hasSequence := txn.RecallKey(e.rows, schema.LockSequence, schema.SequenceRow{Sequence: name.Sequence})
	if !hasObserver || !hasSequence {
		return false, nil
	}
	row := schema.ObserverRow{Key: observer, State: known}
	handled := schema.EventRow{Sequence: sequence, Recorded: eventlog.Recorded{Number: event}}
	assumed := []*driver.Read{txn.Assume(lockCursor, row), txn.Assume(eventNumber, handled)}
	row.State.Next = event + 1
	return txn.Defer(ctx, e.db, assumed, table.Update(schema.ObserverTable, moveCursor, row).Write)
}

// keepObserver caches the row of an observer, so that [DeferCursor] knows its key.
func (e *Events) keepObserver(row schema.ObserverRow) {
	if row.State.Key.Sequence != Feed {
		e.rows.Keep(txn.CachedRow{Query: &schema.LockObserver.Query, Row: table.Put(schema.ObserverTable, row).Rows.Row(0)})
	}
}
