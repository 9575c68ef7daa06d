package jobprune

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var queuesAfterKey = table.NewQuery(schema.QueueTable, "", "queue_key")

// A PruneSearch is the result of [FindPrunable].
type PruneSearch struct {
	Passed int64           // the key of the last queue that has nothing to prune, or where the search began
	End    bool            // there are no queues after it
	Queue  schema.QueueRow // the next one, if States is not empty
	States []occurrence.State
}

// FindPrunable looks for the first queue after a key that has jobs to prune which ended no later than cut. It gives up after about
// a page of queues. It begins with one queue, because that is often the one that the caller has not finished.
func FindPrunable(ctx context.Context, h *txn.Handle, after int64, cut time.Time) (PruneSearch, error) {
	search := PruneSearch{Passed: after}
	stateOf := map[schema.Phase]occurrence.State{schema.Completed: occurrence.Completed, schema.Cancelled: occurrence.Cancelled}
	for limit := 1; limit <= table.PageRows && !search.End; limit *= 10 {
		page := table.Find(queuesAfterKey, schema.QueueRow{Key: search.Passed})
		page.Limit = limit
		if err := h.DB.Read(ctx, &page.Read); err != nil {
			return PruneSearch{}, err
		}
		queues := page.Rows()
		firsts, err := readFirstJobs(ctx, h.DB, queues, []schema.Phase{schema.Completed, schema.Cancelled})
		if err != nil {
			return PruneSearch{}, err
		}
		old := map[int64][]occurrence.State{}
		for row := range firsts.Each {
			if row.At <= cut.UnixMicro() && !slices.Contains(old[row.Queue], stateOf[row.Phase]) {
				old[row.Queue] = append(old[row.Queue], stateOf[row.Phase])
			}
		}
		for _, queue := range queues {
			if len(old[queue.Key]) > 0 {
				search.Queue = queue
				search.States = old[queue.Key]
				return search, nil
			}
			search.Passed = queue.Key
		}
		search.End = len(queues) < limit
	}
	return search, nil
}

// readFirstJobs reads the place of the first job in each of the phases, for all triggers of some queues.
func readFirstJobs(ctx context.Context, db driver.Reader, queues []schema.QueueRow, phases []schema.Phase) (*table.Read[schema.OccurrenceRow], error) {
	triggers, err := jobqueue.ReadTriggersOf(ctx, db, queues)
	if err != nil {
		return nil, err
	}
	firsts := table.Find(jobqueue.JobsInPhase)
	firsts.Limit = 1
	for _, t := range triggers {
		for _, p := range phases {
			firsts.Add(t.In(p))
		}
	}
	return firsts, db.Read(ctx, &firsts.Read)
}
