package inspector

import (
	"context"
	"encoding/hex"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/outbox"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var numberAndSum = table.NewQuery(schema.IDTable, "queue_key occurrence_id", "", table.Show("queue_key occurrence_id number payload_sum"))

// NameJobs implements [inspect.Reader].
func (in *inspector) NameJobs(ctx context.Context, scopes []countersign.Scope, ids []string) (jobs []occurrence.Occurrence, erased []string, err error) {
	queues, err := in.keysOf(ctx, scopes)
	if err != nil {
		return nil, nil, err
	}
	numbers := table.Find(numberAndSum)
	for _, id := range ids {
		for _, queue := range queues {
			numbers.Add(schema.IDRow{Queue: queue, ID: schema.IDOf(id)})
		}
	}
	if err := in.db.Read(ctx, &numbers.Read); err != nil {
		return nil, nil, err
	}
	names := table.Find(schema.OccurrenceNames)
	for row := range numbers.Each {
		if row.Sum == [32]byte{} { // an erasure removes the hash of the payload, and pruning does not
			erased = append(erased, hex.EncodeToString(row.ID[:]))
			continue
		}
		names.Add(schema.OccurrenceRowAt(row.Queue, row.Number))
	}
	if err := in.db.Read(ctx, &names.Read); err != nil {
		return nil, nil, err
	}
	for row := range names.Each {
		id := occurrence.ID(in.scopes[row.Queue], row.Trigger, row.IdempotencyID)
		jobs = append(jobs, occurrence.Occurrence{ID: id, Trigger: row.Trigger, IdempotencyID: row.IdempotencyID})
	}
	return jobs, erased, nil
}

// NameEffects implements [inspect.Reader].
func (in *inspector) NameEffects(ctx context.Context, effects []inspect.EffectRef) (map[inspect.EffectRef]string, error) {
	found, err := outbox.FindEffects(ctx, in.db, effects)
	kinds := map[inspect.EffectRef]string{}
	for _, e := range found {
		kinds[inspect.EffectRef{Owner: e.OwnerRow.ID, ID: e.ID}] = e.Kind
	}
	return kinds, err
}
