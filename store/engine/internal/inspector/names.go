package inspector

import (
	"context"
	"encoding/hex"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	numberAndSum = table.NewQuery(schema.IDTable, "queue_key occurrence_id", "", table.Show("queue_key occurrence_id number payload_sum"))
	ownerKeyByID = table.With(schema.OwnerByID, table.Show("owner_key owner_id closed"))
	effectKinds  = table.With(schema.EffectByID, table.Show("owner_key effect_id kind"))
)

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
func (in *inspector) NameEffects(ctx context.Context, effects []inspect.EffectID) (map[inspect.EffectID]string, error) {
	owners := table.Find(ownerKeyByID)
	idsOf := map[string][]string{}
	for _, e := range effects {
		if idsOf[e.Owner] == nil {
			owners.Add(schema.OwnerRow{ID: e.Owner})
		}
		idsOf[e.Owner] = append(idsOf[e.Owner], e.ID)
	}
	if err := in.db.Read(ctx, &owners.Read); err != nil {
		return nil, err
	}
	read := table.Find(effectKinds)
	names := map[int64]string{}
	for owner := range owners.Each {
		if owner.Closed == schema.OwnerErased {
			continue
		}
		names[owner.Key] = owner.ID
		for _, id := range idsOf[owner.ID] {
			row := schema.EffectRow{Owner: owner.Key}
			row.ID = id
			read.Add(row)
		}
	}
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	kinds := map[inspect.EffectID]string{}
	for row := range read.Each {
		kinds[inspect.EffectID{Owner: names[row.Owner], ID: row.ID}] = row.Kind
	}
	return kinds, nil
}
