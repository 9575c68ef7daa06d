package verify

import (
	"context"
	"maps"
	"slices"

	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

const hiddenRemedy = "stop the processes of old releases, and run countersign migrate -backfill"

// noteBlocked keeps a blocked job for [verifier.checkBlocked], unless an earlier one with its order key is kept.
func (v *verifier) noteBlocked(job *schema.OccurrenceRow) {
	key := jobqueue.OrderKeyOf(*job)
	if _, isKept := v.blocked[key]; isKept || !job.IsBlocked() {
		return
	}
	if v.blocked == nil {
		v.blocked = map[jobqueue.OrderKey]schema.OccurrenceRow{}
	}
	kept := schema.OccurrenceRow{Queue: job.Queue, Item: schema.ItemOf(job.Trigger), Phase: job.Phase, At: job.At}
	kept.Number = job.Number
	kept.IdempotencyID = job.IdempotencyID
	kept.OrderKey = job.OrderKey
	v.blocked[key] = kept
}

// checkBlocked finds the jobs that are blocked behind nothing. One read sees one state, so a busy order key never looks wrong.
func (v *verifier) checkBlocked(ctx context.Context) error {
	jobs := slices.SortedFunc(maps.Values(v.blocked), jobqueue.ComparePlaces)
	v.blocked = nil
	firsts, err := jobqueue.ReadFirstOfOrder(ctx, v.db, jobs)
	for _, job := range jobs {
		if first := firsts[jobqueue.OrderKeyOf(job)]; first.Number == job.Number && first.IsBlocked() {
			v.wrong(job.Queue, "occurrence_hidden", describeJob(&job), "it waits for its order key, but no earlier job has that key: %s", hiddenRemedy)
		}
	}
	return err
}
