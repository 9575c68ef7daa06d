package events

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	lockEventStore = schema.EventStoreByName.Locked()
	definitionsOf  = schema.DefinitionTable.Query("event_store", "")
)

// readDefinitions reads the definitions of an event store, whose row the query finds. They have
// never changed if there are none.
func readDefinitions(ctx context.Context, r driver.Reader, q *table.Query[schema.EventStoreRow], eventStore string) (d eventlog.Definitions, changed time.Time, err error) {
	row, all := q.Find(schema.EventStoreRow{Name: eventStore}), definitionsOf.Find(schema.DefinitionRow{EventStore: eventStore})
	if err := r.Read(ctx, &row.Read, &all.Read); err != nil {
		return d, changed, err
	}
	for found := range row.Each {
		d.Revision, d.Constraints, changed = found.Revision, found.Constraints, found.ChangedAt
	}
	for found := range all.Each {
		d.All = append(d.All, found.Definition)
	}
	return d, changed, nil
}

// RegisterEventTypes implements [eventlog.Store].
func (e *Events) RegisterEventTypes(ctx context.Context, req eventlog.RegisterEventTypes) (eventlog.Registered, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Registered{}, err
	}
	return e.register(ctx, eventlog.OpRegisterEventTypes, req.EventStore, func(before eventlog.Definitions) (eventrules.DefinitionPlan, error) {
		return eventrules.DecideEventTypes(before, req)
	})
}

// RegisterConstraints implements [eventlog.Store].
func (e *Events) RegisterConstraints(ctx context.Context, req eventlog.RegisterConstraints) (eventlog.Registered, error) {
	if err := e.check(ctx, req.Check()); err != nil {
		return eventlog.Registered{}, err
	}
	return e.register(ctx, eventlog.OpRegisterConstraints, req.EventStore, func(before eventlog.Definitions) (eventrules.DefinitionPlan, error) {
		return eventrules.DecideConstraints(before, req)
	})
}

// register reads the definitions of an event store, asks the rule, and writes its plan.
func (e *Events) register(ctx context.Context, op, eventStore string, rule func(eventlog.Definitions) (eventrules.DefinitionPlan, error)) (eventlog.Registered, error) {
	var plan eventrules.DefinitionPlan
	err := e.change(ctx, op, eventlog.Sequence{}, func(ctx context.Context, tx driver.Tx) error {
		before, _, err := readDefinitions(ctx, tx, lockEventStore, eventStore)
		if err != nil {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		if plan, err = rule(before); err != nil || !plan.Writes {
			return err
		}
		definitions := schema.DefinitionTable.Put()
		for _, d := range plan.Put {
			definitions.Add(schema.DefinitionRow{EventStore: eventStore, Definition: d})
		}
		row := schema.EventStoreTable.Insert
		if before.Revision > 0 {
			row = schema.EventStoreTable.Put
		}
		return tx.Write(ctx, row(schema.EventStoreRow{Name: eventStore, Revision: plan.Revision, Constraints: plan.Constraints, ChangedAt: now}).Write, definitions.Write)
	})
	if err != nil {
		return eventlog.Registered{}, err
	}
	return eventlog.Registered{Revision: plan.Revision, Changed: plan.Writes, Settlement: e.settlement}, nil
}

// ReadDefinitions implements [eventlog.Store].
func (e *Events) ReadDefinitions(ctx context.Context, eventStore string) (eventlog.Definitions, error) {
	if err := e.check(ctx, countersign.CheckIdentity("event store", eventStore)); err != nil {
		return eventlog.Definitions{}, err
	}
	d, _, err := readDefinitions(ctx, e.db, schema.EventStoreByName, eventStore)
	return d, err
}

// DropNamespace implements [eventlog.Store].
func (e *Events) DropNamespace(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	if err := e.check(ctx, ns.Check()); err != nil {
		return eventlog.Dropped{}, err
	}
	if ns == Feed.Namespace {
		return eventlog.Dropped{}, errFeed
	}
	large, err := e.needsSteps(ctx, ns)
	if err != nil {
		return eventlog.Dropped{}, err
	}
	if large {
		return e.dropInSteps(ctx, ns)
	}
	var dropped eventlog.Dropped
	err = e.change(ctx, eventlog.OpDropNamespace, eventlog.Sequence{}, func(ctx context.Context, tx driver.Tx) (err error) {
		dropped, err = drop(ctx, tx, ns)
		return err
	})
	if err != nil {
		return eventlog.Dropped{}, err
	}
	dropped.Settlement = e.settlement
	return dropped, nil
}

// drop deletes everything in a namespace.
func drop(ctx context.Context, tx driver.Tx, ns countersign.Namespace) (dropped eventlog.Dropped, err error) {
	count := func(to *int64, t *driver.Table, key ...any) {
		if err == nil {
			var n int
			n, err = tx.DeleteAll(ctx, t, key...)
			*to += int64(n)
		}
	}
	sequences, watching := schema.SequencesIn.Find(schema.SequenceRow{Sequence: eventlog.Sequence{Namespace: ns}}), schema.ObserversIn.Find(schema.ObserverIn(ns))
	queue := schema.QueueByScope.Find(schema.QueueRow{Scope: ns.Scope()})
	if err := tx.Read(ctx, &sequences.Read, &watching.Read, &queue.Read); err != nil {
		return dropped, err
	}
	// Once a sequence is locked, nobody adds a receipt to it. Those of sequences that
	// others have created meanwhile may be deleted here, so these must go as well.
	for locked := -1; err == nil && locked != sequences.Found.Len(); {
		locked = sequences.Found.Len()
		if count(&dropped.Receipts, &schema.EffectReceiptTable.Table, ns.EventStore, ns.Name); err == nil {
			err = tx.Read(ctx, &sequences.Read)
		}
	}
	var others int64
	for s := range sequences.Each {
		count(&others, &schema.TagTable.Table, s.Key)
		count(&others, &schema.ClaimTable.Table, s.Key)
		count(&dropped.Events, &schema.EventTable.Table, s.Key)
		count(&dropped.Sequences, &schema.SequenceTable.Table, s.Key)
	}
	for o := range watching.Each {
		count(&others, &schema.PartitionTable.Table, o.Key)
		count(&others, &schema.SkipTable.Table, o.Key)
		count(&dropped.Observers, &schema.ObserverTable.Table, o.Key)
	}
	for q := range queue.Each {
		count(&others, &schema.ScheduleTable.Table, q.Key)
		count(&others, &schema.IDTable.Table, q.Key)
		count(&dropped.Occurrences, &schema.OccurrenceTable.Table, q.Key)
		if err == nil {
			err = jobs.ResetQueue(ctx, tx, q.Key)
		}
	}
	return dropped, err
}
