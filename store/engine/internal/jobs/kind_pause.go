package jobs

import (
	"context"
	"encoding/json"
	"slices"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// allTenants stands for the tenant in the audit log.
const allTenants = "*"

var triggerNamesAfter = table.NewQuery(schema.TriggerTable, "", "event_store trigger_id", table.Show("event_store trigger_id revision"))

// KindPauses implements [inspect.KindPauses]. jobqueue/kind_pause.go explains how they are stored.
type KindPauses struct{ queues *Queues }

// KindPausesOf returns the pauses of a handle's queues.
func KindPausesOf(q *Queues) KindPauses { return KindPauses{q} }

// ListKindPauses implements [inspect.KindPauses].
func (k KindPauses) ListKindPauses(ctx context.Context) (all []inspect.KindPause, err error) {
	err = jobqueue.EachWorkerPage(ctx, k.queues.db, jobqueue.KindPausePrefix, func(rows []schema.PropertyRow) error {
		for _, row := range rows {
			p, err := jobqueue.DecodeKindPause(row)
			if err != nil {
				return err
			}
			all = append(all, p)
		}
		return nil
	})
	return all, err
}

// ListRegisteredKinds implements [inspect.KindPauses].
func (k KindPauses) ListRegisteredKinds(ctx context.Context) (all []inspect.KindPause, err error) {
	err = table.EachPage(ctx, k.queues.db, triggerNamesAfter, schema.TriggerRow{}, func(page *table.Read[schema.TriggerRow]) error {
		for row := range page.Each {
			all = append(all, inspect.KindPause{EventStore: row.EventStore, Trigger: row.ID})
		}
		return nil
	})
	return slices.Compact(all), err
}

// BeginKindPause implements [inspect.KindPauses].
func (k KindPauses) BeginKindPause(ctx context.Context, p inspect.KindPause) error {
	return k.change(ctx, p, "pause", func(ctx context.Context, tx driver.Tx, kind jobqueue.TriggerKey) (mustAudit bool, err error) {
		row := schema.PropertyRow{Name: jobqueue.KindPauseProperty(kind)}
		row.Value, err = txn.ReadProperty(ctx, tx, schema.LockProperty, row.Name)
		if err != nil {
			return false, err
		}
		isNew := row.Value == ""
		if isNew {
			row.Value, err = insertKindPause(ctx, tx, row.Name, p)
		}
		if err != nil {
			return false, err
		}
		stored, err := jobqueue.DecodeKindPause(row)
		if err != nil {
			return false, err
		}
		rows, err := rowsOfKind(ctx, tx, kind)
		if err != nil {
			return false, err
		}
		isAudited := slices.ContainsFunc(rows, func(r schema.QueueTriggerRow) bool {
			return r.Paused.Operator == p.Operator && r.Paused.Reason == p.Reason
		})
		isActive := func(r schema.QueueTriggerRow) bool { return r.Paused.At.IsZero() }
		return isNew && !isAudited, setPauses(ctx, tx, rows, isActive, jobqueue.InheritedFrom(stored))
	})
}

func insertKindPause(ctx context.Context, tx driver.Tx, name string, p inspect.KindPause) (value string, _ error) {
	now, err := tx.Now(ctx)
	if err != nil {
		return "", err
	}
	p.Since = eventrules.Microseconds(now).UTC()
	text, err := json.Marshal(p)
	if err != nil {
		return "", err
	}
	return string(text), txn.WriteProperty(ctx, tx, name, "", string(text))
}

// EndKindPause implements [inspect.KindPauses].
func (k KindPauses) EndKindPause(ctx context.Context, p inspect.KindPause) error {
	return k.change(ctx, p, "resume", endKindPause)
}

// change runs body in a transaction, and records the act if body asks for that.
func (k KindPauses) change(ctx context.Context, p inspect.KindPause, action string, body func(context.Context, driver.Tx, jobqueue.TriggerKey) (bool, error)) error {
	q := k.queues
	scope := countersign.Scope{EventStore: p.EventStore, Namespace: allTenants}
	if err := q.check(ctx, occurrence.ConfigureTrigger{Scope: scope, Trigger: p.Trigger, Pause: true, Operator: p.Operator, Reason: p.Reason}.Check()); err != nil {
		return err
	}
	err := q.change(ctx, "configure", func(ctx context.Context, tx driver.Tx) error {
		mustAudit, err := body(ctx, tx, jobqueue.TriggerKey{EventStore: p.EventStore, ID: p.Trigger})
		if err != nil || !mustAudit {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		subject := countersign.NewSubject(countersign.TriggerSubject, p.EventStore, allTenants, p.Trigger)
		return tx.Write(ctx, acts.Record(now, p.Operator, p.Reason, action, subject))
	})
	if err == nil {
		q.changed(jobqueue.Notice(p.EventStore))
	}
	return err
}

// endKindPause reports whether the kind had a pause. Call it before locking a row of the kind, or two resumes deadlock.
func endKindPause(ctx context.Context, tx driver.Tx, kind jobqueue.TriggerKey) (found bool, _ error) {
	name := jobqueue.KindPauseProperty(kind)
	if value, err := txn.ReadProperty(ctx, tx, schema.LockProperty, name); err != nil || value == "" {
		return false, err
	}
	rows, err := rowsOfKind(ctx, tx, kind)
	if err != nil {
		return false, err
	}
	if err := setPauses(ctx, tx, rows, jobqueue.HasInheritedPause, occurrence.Act{}); err != nil {
		return false, err
	}
	tx.Notify(jobqueue.Notice(kind.EventStore))
	return true, tx.Write(ctx, table.Delete(schema.PropertyTable, schema.PropertyRow{Name: name}).Write)
}

// rowsOfKind returns the rows of a trigger in all queues, in the order of locking.
func rowsOfKind(ctx context.Context, tx driver.Tx, kind jobqueue.TriggerKey) ([]schema.QueueTriggerRow, error) {
	queues := jobqueue.FindQueues(countersign.Scope{EventStore: kind.EventStore})
	if err := tx.Read(ctx, &queues.Read); err != nil {
		return nil, err
	}
	found := table.Find(jobqueue.QueueTriggerByID)
	for queue := range queues.Each {
		found.Add(schema.QueueTriggerRow{Queue: queue.Key, Trigger: kind.ID})
	}
	if err := tx.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	rows := found.Rows()
	slices.SortFunc(rows, func(a, b schema.QueueTriggerRow) int { return a.Key().Compare(b.Key()) })
	return rows, nil
}

// setPauses locks the chosen rows, and gives a pause to those that are still chosen then.
func setPauses(ctx context.Context, tx driver.Tx, rows []schema.QueueTriggerRow, isChosen func(schema.QueueTriggerRow) bool, pause occurrence.Act) error {
	rows = slices.DeleteFunc(rows, func(r schema.QueueTriggerRow) bool { return !isChosen(r) })
	if len(rows) == 0 {
		return nil
	}
	locked := table.Find(jobqueue.LockQueueTrigger, rows...)
	locked.Eager = true // busy workers write the rows all the time
	if err := tx.Read(ctx, &locked.Read); err != nil {
		return err
	}
	changed := table.Put(schema.QueueTriggerTable)
	for row := range locked.Each {
		if isChosen(row) {
			row.Paused = pause
			changed.Add(row)
		}
	}
	return tx.Write(ctx, changed.Write)
}
