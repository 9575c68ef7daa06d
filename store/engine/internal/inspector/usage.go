package inspector

import (
	"context"
	"math"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	anyQueue    = fromFirstKey(schema.QueueTable, "queue_key")
	anySchedule = fromFirstKey(schema.ScheduleTable, "queue_key")
	anyEffect   = fromFirstKey(schema.OutboxTable, "owner_key")
	anyEvidence = fromFirstKey(schema.EvidenceTable, "message_key")
	anyRefusal  = fromFirstKey(schema.RefusedTable, "message_key")
	anyLetter   = fromFirstKey(schema.LetterTable, "message_key")
	anyFailure  = fromFirstKey(schema.FailureTable, "handler")
	anyObserver = fromFirstKey(schema.ObserverTable, "observer_key")
	anyOwner    = fromFirstKey(schema.OwnerTable, "owner_id")
)

// fromFirstKey returns a query that shows only the first column of a table's primary key.
func fromFirstKey[R any](t *table.Table[R], column string) *table.Query[R] {
	return table.NewQuery(t, "", column, table.Show(column))
}

// ReadUsage implements [inspect.Reader].
func (in *inspector) ReadUsage(ctx context.Context, known inspect.Usage) (inspect.Usage, error) {
	usage := known
	firstOwner := table.Find(anyOwner, schema.OwnerRow{})
	probes := []struct {
		isUsed *bool
		read   *driver.Read
	}{
		{&usage.Jobs, &table.Find(anyQueue, schema.QueueRow{Key: math.MinInt64}).Read},
		{&usage.Schedules, &table.Find(anySchedule, schema.ScheduleRow{Queue: math.MinInt64}).Read},
		{&usage.Effects, &table.Find(anyEffect, schema.EffectRow{Owner: math.MinInt64}).Read},
		{&usage.Deliveries, &table.Find(anyEvidence, schema.EvidenceRow{}).Read},
		{&usage.Deliveries, &table.Find(anyRefusal, schema.RefusedRow{}).Read},
		{&usage.Deliveries, &table.Find(anyLetter, deadletter.Head{}).Read},
		{&usage.Deliveries, &table.Find(anyFailure, deadletter.Failure{}).Read},
		{&usage.Observers, &table.Find(anyObserver, schema.ObserverRow{Key: math.MinInt64}).Read},
		{&usage.Owners, &table.Find(anyOwner, schema.OwnerRow{ID: afterReservedOwners}).Read},
		{&usage.Owners, &firstOwner.Read},
	}
	var reads []*driver.Read
	for _, p := range probes {
		if !*p.isUsed {
			p.read.Limit = 1
			reads = append(reads, p.read)
		}
	}
	if len(reads) == 0 {
		return known, nil
	}
	if err := in.db.Read(ctx, reads...); err != nil {
		return known, err
	}
	if firstOwner.Found.Len() > 0 && reserved.IsOwner(firstOwner.Row(0).ID) { // then any other owner comes after those of the outbox
		firstOwner.Found.Values = nil
	}
	for _, p := range probes {
		*p.isUsed = *p.isUsed || p.read.Found.Len() > 0
	}
	return usage, nil
}
