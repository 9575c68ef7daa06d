package inspector

import (
	"context"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var sumByID = table.With(jobqueue.PlaceByID, table.Show("queue_key occurrence_id number payload_sum"))

// ReadErasable implements [inspect.Reader].
func (in *inspector) ReadErasable(ctx context.Context, jobs []occurrence.ReadOccurrence) (found []inspect.ErasableJob, err error) {
	if _, err := in.keysOf(ctx, nil); err != nil {
		return nil, err
	}
	ids := table.Find(sumByID)
	for _, job := range jobs {
		if key, ok := in.keys[job.Scope]; ok {
			ids.Add(schema.IDRow{Queue: key, ID: schema.IDOf(job.ID)})
		}
	}
	if err := in.db.Read(ctx, &ids.Read); err != nil {
		return nil, err
	}
	hasSum := map[[32]byte]bool{}
	for row := range ids.Each {
		hasSum[row.ID] = row.Sum != [32]byte{}
	}
	rows := table.Find(jobHeads, jobqueue.PlacesOf(ids.Rows())...)
	if err := in.db.Read(ctx, &rows.Read); err != nil {
		return nil, err
	}
	for row := range rows.Each {
		item := row.ToItem(in.scopes[row.Queue])
		job := inspect.ErasableJob{Occurrence: item.Public(), HeldUntil: item.HeldUntil}
		job.IsErased = !hasSum[schema.IDOf(item.ID)] && row.UniqueKey == "" && row.LimitKey == "" // older releases leave these keys
		if schedule, isTick := inspect.ScheduleOfTick(row.IdempotencyID); isTick {
			job.Schedule = schedule
		}
		found = append(found, job)
	}
	return found, nil
}
