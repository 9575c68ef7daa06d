package inspector

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var failuresOfJob = table.With(schema.OccurrenceAt, table.Show("queue_key number phase acts"))

// ReadFailures implements [inspect.Reader].
func (in *inspector) ReadFailures(ctx context.Context, job occurrence.ReadOccurrence) ([]failurelog.Failure, error) {
	places, err := in.placesByID(ctx, []countersign.Scope{job.Scope}, job.ID, 1)
	if err != nil || len(places) == 0 {
		return nil, err
	}
	read := table.Find(failuresOfJob, places[0])
	if err := in.db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	for row := range read.Each {
		if row.Phase.KeepsFailures() {
			return row.DecodeActs().Failures.Failures(), nil
		}
	}
	return nil, nil
}
