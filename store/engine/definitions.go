package engine

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/store/driver"
)

type (
	eventStoreRow struct {
		Name        string
		Revision    uint64
		Constraints uint64
		ChangedAt   time.Time // the revision alone does not tell definitions apart after a restore
	}
	definitionRow struct {
		EventStore string
		eventlog.Definition
	}
)

var (
	eventStoreTable = newTable("event_stores", func(r *eventStoreRow) []tableColumn {
		return []tableColumn{
			keyColumn("event_store", &r.Name),
			requiredColumn("revision", &r.Revision),
			requiredColumn("constraints", &r.Constraints),
			requiredColumn("changed_at", &r.ChangedAt),
		}
	})
	definitionTable = newTable("definitions", func(r *definitionRow) []tableColumn {
		return []tableColumn{
			keyColumn("event_store", &r.EventStore),
			keyColumn("kind", &r.Kind),
			keyColumn("name", &r.Name),
			keyColumn("generation", &r.Generation),
			requiredColumn("body", &r.Body),
			requiredColumn("first_revision", &r.First),
			requiredColumn("changed_revision", &r.Changed),
		}
	})

	eventStoreByName = eventStoreTable.query("event_store", "")
	lockEventStore   = eventStoreByName.locked()
	definitionsOf    = definitionTable.query("event_store", "")
)

// readDefinitions reads the definitions of an event store, whose row the query finds. They have
// never changed if there are none.
func readDefinitions(ctx context.Context, r driver.Reader, q *query[eventStoreRow], eventStore string) (d eventlog.Definitions, changed time.Time, err error) {
	row, all := q.find(eventStoreRow{Name: eventStore}), definitionsOf.find(definitionRow{EventStore: eventStore})
	if err := r.Read(ctx, &row.Read, &all.Read); err != nil {
		return d, changed, err
	}
	for found := range row.each {
		d.Revision, d.Constraints, changed = found.Revision, found.Constraints, found.ChangedAt
	}
	for found := range all.each {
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
		definitions := definitionTable.put()
		for _, d := range plan.Put {
			definitions.add(definitionRow{eventStore, d})
		}
		row := eventStoreTable.insert
		if before.Revision > 0 {
			row = eventStoreTable.put
		}
		return tx.Write(ctx, row(eventStoreRow{eventStore, plan.Revision, plan.Constraints, now}).Write, definitions.Write)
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
	d, _, err := readDefinitions(ctx, e.db, eventStoreByName, eventStore)
	return d, err
}

// DropNamespace implements [eventlog.Store].
func (e *Events) DropNamespace(ctx context.Context, ns countersign.Namespace) (eventlog.Dropped, error) {
	if err := e.check(ctx, ns.Check()); err != nil {
		return eventlog.Dropped{}, err
	}
	if ns == feed.Namespace {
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
	sequences, watching := sequencesIn.find(sequenceRow{Sequence: eventlog.Sequence{Namespace: ns}}), observersIn.find(observerIn(ns))
	queue := queueByScope.find(queueRow{Scope: ns.Scope()})
	if err := tx.Read(ctx, &sequences.Read, &watching.Read, &queue.Read); err != nil {
		return dropped, err
	}
	// Once a sequence is locked, nobody adds a receipt to it. Those of sequences that
	// others have created meanwhile may be deleted here, so these must go as well.
	for locked := -1; err == nil && locked != sequences.Found.Len(); {
		locked = sequences.Found.Len()
		if count(&dropped.Receipts, &effectReceiptTable.Table, ns.EventStore, ns.Name); err == nil {
			err = tx.Read(ctx, &sequences.Read)
		}
	}
	var others int64
	for s := range sequences.each {
		count(&others, &tagTable.Table, s.Key)
		count(&others, &claimTable.Table, s.Key)
		count(&dropped.Events, &eventTable.Table, s.Key)
		count(&dropped.Sequences, &sequenceTable.Table, s.Key)
	}
	for o := range watching.each {
		count(&others, &partitionTable.Table, o.Key)
		count(&others, &skipTable.Table, o.Key)
		count(&dropped.Observers, &observerTable.Table, o.Key)
	}
	for q := range queue.each {
		count(&others, &scheduleTable.Table, q.Key)
		count(&others, &idTable.Table, q.Key)
		count(&dropped.Occurrences, &occurrenceTable.Table, q.Key)
		if err == nil {
			err = resetQueue(ctx, tx, q.Key)
		}
	}
	return dropped, err
}

// resetQueue completes the drop of a queue whose ids and occurrences were deleted, in this order.
// Recording locks nothing, so others can record at the same time. Their jobs need the rows of the
// queue and its triggers, which stay. A job that was recorded between the two deletions has lost
// its row, so its id must be deleted, too.
func resetQueue(ctx context.Context, tx driver.Tx, queue int64) error {
	lanes, ids, jobs := lanesOf.find(laneRow{Queue: queue}), idsOf.find(idRow{Queue: queue}), lastOccurrence.find(rowAt(queue, 0))
	if err := tx.Read(ctx, &lanes.Read, &ids.Read, &jobs.Read); err != nil {
		return err
	}
	blank, orphans, kept := laneTable.put(), idTable.deletes(), map[uint64]bool{}
	for lane := range lanes.each {
		blank.add(laneRow{Queue: queue, Trigger: lane.Trigger, Leases: countAgain})
	}
	for job := range jobs.each {
		kept[job.Number] = true
	}
	for id := range ids.each {
		if !kept[id.Number] {
			orphans.add(id)
		}
	}
	return tx.Write(ctx, blank.Write, orphans.Write)
}
