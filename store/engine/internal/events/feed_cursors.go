package events

import (
	"context"

	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
	"github.com/countersign/countersign/store/internal/group"
)

// A cursorRequest is a save that only moves a cursor in the feed. All projections move theirs after the same command,
// so these saves share a commit.
type cursorRequest struct {
	group.Ticket
	txn.Outcome
	save  eventlog.SaveObserver // with a named key
	state eventlog.ObserverState
}

// movesOnlyFeedCursor reports whether a save can be a [cursorRequest]. The renewal of a lease can't, because it must
// wait for nobody.
func movesOnlyFeedCursor(save eventlog.SaveObserver) bool {
	return save.Key.Sequence.Named() == Feed && save.Next > 0 && len(save.Partitions) == 0
}

// saveFeedCursor is [Events.SaveObserver] for a [cursorRequest].
func (e *Events) saveFeedCursor(ctx context.Context, save eventlog.SaveObserver) (eventlog.ObserverState, error) {
	save.Key = save.Key.Named()
	request := &cursorRequest{save: save}
	patient, cancel := context.WithTimeout(ctx, sharingPatience)
	defer cancel()
	err := e.sharing.cursors.Execute(patient, request)
	if err != nil && patient.Err() != nil && ctx.Err() == nil {
		// The batch may still commit. That does no harm, because a save never moves a cursor back.
		e.sharing.pause()
		request = &cursorRequest{save: save}
		err = e.sharing.cursors.ExecuteAlone(ctx, request)
	}
	if err != nil {
		return eventlog.ObserverState{}, err
	}
	return request.state, nil
}

// Partition implements [txn.Request].
func (*cursorRequest) Partition() string { return txn.NamespacePartition(Feed.Namespace) }

// LockName implements [txn.Request].
func (r *cursorRequest) LockName() string { return r.save.Key.Name }

// Bytes implements [group.Member].
func (*cursorRequest) Bytes() int { return 0 }

// UnknownOutcome implements [group.Member].
func (*cursorRequest) UnknownOutcome(err error) error {
	return &eventlog.UnknownOutcomeError{Op: eventlog.OpSaveObserver, Sequence: Feed, Err: err}
}

// executeCursors is the [txn.ExecuteFunc] of a batch of cursors. Two runners of a process can save the same observer.
func executeCursors(ctx context.Context, tx driver.Tx, batch []*cursorRequest) error {
	observers := table.Find(schema.LockObserver)
	rows := make(map[string]*schema.ObserverRow, len(batch)) // by name; nil if the observer does not exist
	for _, r := range batch {
		if _, isAsked := rows[r.save.Key.Name]; !isAsked {
			rows[r.save.Key.Name] = nil
			observers.Add(schema.ObserverRow{State: eventlog.ObserverState{Key: r.save.Key}})
		}
	}
	slice, err := lockObservers(ctx, tx, observers, Feed)
	if err != nil {
		return err
	}
	found := observers.Rows()
	for i := range found {
		rows[found[i].State.Key.Name] = &found[i]
	}
	isChanged := make(map[string]bool, len(found))
	for _, r := range batch {
		row := rows[r.save.Key.Name]
		slice.State = stateOf(row)
		plan, err := eventrules.DecideObserverSave(slice, r.save)
		r.Outcome = txn.Outcome{HasWrites: plan.Writes, Err: err}
		r.state = plan.State
		if plan.Writes {
			*row = withState(*row, plan.State)
			isChanged[r.save.Key.Name] = true
		}
	}
	put := table.Put(schema.ObserverTable)
	for _, row := range found {
		if isChanged[row.State.Key.Name] {
			put.Add(row)
		}
	}
	return tx.Write(ctx, put.Write)
}
