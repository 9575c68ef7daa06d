package inspector

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/inspector/waits"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// FindJobAhead implements [inspect.Reader].
func (in *inspector) FindJobAhead(ctx context.Context, job occurrence.ReadOccurrence) (occurrence.Occurrence, bool, error) {
	behind, err := in.FindJobsAt(ctx, []occurrence.ReadOccurrence{job})
	if err != nil || len(behind) == 0 || behind[0].OrderKey == "" {
		return occurrence.Occurrence{}, false, err
	}
	own := schema.QueueTriggerKey{Queue: in.keys[job.Scope], Trigger: behind[0].Trigger}
	partner, _ := waits.PartnerOf(own)
	firsts := table.Find(jobqueue.FirstOfOrder)
	firsts.Limit = 1
	for _, key := range []schema.QueueTriggerKey{own, partner} {
		jobqueue.AddOrderKeys(firsts, schema.QueueTriggerRow{Queue: key.Queue, Trigger: key.Trigger}, []string{behind[0].OrderKey})
	}
	if err := in.db.Read(ctx, &firsts.Read); err != nil || firsts.Found.Len() == 0 {
		return occurrence.Occurrence{}, false, err
	}
	first := slices.MinFunc(firsts.Rows(), func(a, b schema.OccurrenceRow) int {
		return cmp.Or(cmp.Compare(rankInOrder(a), rankInOrder(b)), cmp.Compare(a.Number, b.Number))
	})
	ahead, err := in.readJobs(ctx, jobHeads, []schema.OccurrenceRow{schema.OccurrenceRowAt(first.Queue, first.Number)})
	if err != nil || len(ahead) == 0 || ahead[0].ID == job.ID {
		return occurrence.Occurrence{}, false, err
	}
	return ahead[0], true, nil
}

// rankInOrder is lowest for a job that runs, and then for a compensation. Both go before the jobs that were recorded earlier.
func rankInOrder(row schema.OccurrenceRow) int {
	_, isCompensation := waits.PartnerOf(row.QueueTrigger())
	switch {
	case row.Phase == schema.Leased:
		return 0
	case isCompensation:
		return 1
	}
	return 2
}
