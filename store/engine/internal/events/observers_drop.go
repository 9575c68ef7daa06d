package events

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// errDropOfProjection refuses to leave a projection's checkpoints without their observer.
var errDropOfProjection = &countersign.MalformedError{Field: "observer", Reason: "is that of a projection: call DropProjection, which also deletes its checkpoints"}

// DropObserver implements [eventlog.ObserverDropper].
func (e *Events) DropObserver(ctx context.Context, req eventlog.DropObserver) error {
	if err := e.check(ctx, req.Check()); err != nil {
		return err
	}
	if checkpoints.IsProjection(req.Key) {
		return errDropOfProjection
	}
	key := req.Key.Named()
	return e.change(ctx, eventlog.OpDropObserver, key.Sequence, func(ctx context.Context, tx driver.Tx) error {
		observer, err := lockIdleObserver(ctx, tx, key)
		if err != nil {
			return err
		}
		if observer == nil {
			return &eventlog.UnknownObserverError{Observer: key}
		}
		if err := deleteObserver(ctx, tx, observer.Key); err != nil || req.Operator == "" {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		return tx.Write(ctx, acts.Record(now, req.Operator, req.Reason, "drop", partitionSubject(key, "")))
	})
}

// lockIdleObserver returns an observer, or nil if there is none. If a runner holds it, the error is an [*eventlog.ObserverHeldError].
func lockIdleObserver(ctx context.Context, tx driver.Tx, key eventlog.ObserverKey) (*schema.ObserverRow, error) {
	observer, err := readObserver(ctx, tx, schema.LockObserver, key)
	if err != nil || observer == nil {
		return nil, err
	}
	if state := observer.State; state.Holder != "" && state.Now.Before(state.LeaseUntil) {
		return nil, &eventlog.ObserverHeldError{Observer: key, Holder: state.Holder, Until: state.LeaseUntil}
	}
	return observer, nil
}

// deleteObserver deletes the row of a locked observer, and all that belongs to it.
func deleteObserver(ctx context.Context, tx driver.Tx, key int64) error {
	for _, t := range []*driver.Table{&schema.PartitionTable.Table, &schema.SkipTable.Table, &schema.ObserverTable.Table} {
		if _, err := tx.DeleteAll(ctx, t, key); err != nil {
			return err
		}
	}
	return nil
}
