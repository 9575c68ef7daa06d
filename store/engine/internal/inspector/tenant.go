package inspector

import (
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/inspect"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/labels"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	jobLinksAfter = table.With(jobNamesAfter, table.Show(labels.LinkColumns))

	sequencesOfNamespace = table.NewQuery(schema.SequenceTable, "event_store namespace", "")
)

// ScanJobs implements [inspect.Reader].
func (in *inspector) ScanJobs(ctx context.Context, scopes []countersign.Scope, visit func(inspect.LinkedJob)) error {
	queues, err := in.keysOf(ctx, scopes)
	if err != nil {
		return err
	}
	for _, queue := range queues {
		err := table.EachPage(ctx, in.db, jobLinksAfter, schema.OccurrenceRowAt(queue, 0), func(page *table.Read[schema.OccurrenceRow]) error {
			for row := range page.Each {
				visit(labels.LinkedJobOf(in.scopes[queue], row))
			}
			return nil
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// ScanSent implements [inspect.Reader].
func (in *inspector) ScanSent(ctx context.Context, visit func(inspect.SentMessage)) error {
	storeID, err := txn.ReadProperty(ctx, in.db, schema.PropertyByName, schema.IDProperty)
	if err != nil {
		return err
	}
	return table.EachPage(ctx, in.db, scannedEffectsAfter, schema.EffectRow{Owner: math.MinInt64}, func(page *table.Read[schema.EffectRow]) error {
		rows := page.Rows()
		owners, err := schema.OwnersOf(ctx, in.db, schema.OwnerByKey, rows)
		if err != nil {
			return err
		}
		for _, row := range rows {
			if owner := owners[row.Owner]; owner.IsLive() {
				m := sentMessageOf(owner.ID, row)
				m.Publication = relayrules.PublicationID(storeID, owner.ID, row.ID)
				visit(m)
			}
		}
		return nil
	})
}

// ScanReceived implements [inspect.Reader].
func (in *inspector) ScanReceived(ctx context.Context, isWanted func(id string) bool) ([]countersign.Subject, error) {
	s := &nameScan{db: in.db, isFound: map[countersign.Subject]bool{}}
	s.messages(ctx, isWanted)
	s.deliveries(ctx, isWanted)
	return s.found, s.err
}

// ListEventStoresWith implements [inspect.Reader].
func (in *inspector) ListEventStoresWith(ctx context.Context, namespace string) (stores []string, err error) {
	if _, err := in.keysOf(ctx, nil); err != nil {
		return nil, err
	}
	for scope := range in.keys {
		if scope.Namespace == namespace {
			stores = append(stores, scope.EventStore)
		}
	}
	err = table.Each(ctx, in.db, schema.SequenceTable, func(row schema.SequenceRow) {
		if ns := row.Namespace; ns.Name == namespace && !slices.Contains(stores, ns.EventStore) {
			stores = append(stores, ns.EventStore)
		}
	})
	slices.Sort(stores)
	return stores, err
}

// HasRecords implements [inspect.Reader].
func (in *inspector) HasRecords(ctx context.Context, ns countersign.Namespace) (bool, error) {
	queues, err := in.keysOf(ctx, []countersign.Scope{ns.Scope()})
	if err != nil {
		return false, err
	}
	sequences := table.Find(sequencesOfNamespace, schema.SequenceRow{Sequence: eventlog.Sequence{Namespace: ns}})
	jobs := table.Find(jobqueue.LastOccurrence)
	schedules := table.Find(jobqueue.SchedulesOf)
	for _, queue := range queues {
		jobs.Add(schema.OccurrenceRowAt(queue, 0))
		schedules.Add(schema.ScheduleRow{Queue: queue})
	}
	sequences.Limit = 1
	jobs.Limit = 1
	schedules.Limit = 1
	err = in.db.Read(ctx, &sequences.Read, &jobs.Read, &schedules.Read)
	return sequences.Found.Len()+jobs.Found.Len()+schedules.Found.Len() > 0, err
}

// ListUnpaused implements [inspect.Reader].
func (in *inspector) ListUnpaused(ctx context.Context, scope countersign.Scope) (triggers []string, err error) {
	queues, err := in.keysOf(ctx, []countersign.Scope{scope})
	if err != nil || len(queues) == 0 {
		return nil, err
	}
	read := table.Find(jobqueue.QueueTriggersOf, schema.QueueTriggerRow{Queue: queues[0]})
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		if row.Paused.Operator == "" || jobqueue.HasInheritedPause(row) { // any resume would end that
			triggers = append(triggers, row.Trigger)
		}
	}
	return triggers, nil
}
