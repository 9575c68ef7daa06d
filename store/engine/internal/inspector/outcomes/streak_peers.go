package outcomes

import (
	"context"
	"math"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// maxPeerCandidates is how many jobs each of the two searches of [hasWaitingPeer] looks at.
const maxPeerCandidates = 1_000

var (
	lastDueFirst = table.With(jobqueue.PlacesAfter, table.Reversed)
	jobsAfter    = table.NewQuery(schema.OccurrenceTable, "queue_key", "number", table.Show("queue_key number trigger_id phase"))
)

// waitingPhases lacks Leased. While a busy kind fails, some flow that began among the latest failures is always
// running.
var waitingPhases = []schema.Phase{schema.Ready, schema.Delayed}

// hasWaitingPeer reports whether a flow of a streak's kind began between its first and its last flow, and still waits.
// The streak may then be only the quick ends of a healthy kind, whose other orders wait for their payments.
//
// No index has the flows of a kind by their start, so there are two bounded searches:
//
//  1. The kind's waiting flows, those that are due last first. That settles it if the kind has few.
//  2. The jobs of all kinds that began with the streak. That settles it if the streak began within a short time.
//
// If both reach their bound without a peer, the answer is false, so that a limit of the search silences no alarm.
func hasWaitingPeer(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, failed []schema.OccurrenceRow) (bool, error) {
	first := slices.MinFunc(failed, jobqueue.CompareRecording)
	last := slices.MaxFunc(failed, jobqueue.CompareRecording)
	isPeer := func(row schema.OccurrenceRow) bool {
		isAmong := jobqueue.CompareRecording(first, row) < 0 && jobqueue.CompareRecording(row, last) < 0
		return isAmong && row.Trigger == first.Trigger && slices.Contains(waitingPhases, row.Phase)
	}
	var ofWaiting, ofStarts []schema.OccurrenceRow // the look-ups of the searches
	for _, t := range triggers {
		if t.Trigger != first.Trigger {
			continue
		}
		for _, phase := range waitingPhases {
			ofWaiting = append(ofWaiting, dueRange{t.Key(), phase}.lookUp(math.MinInt64))
		}
		ofStarts = append(ofStarts, schema.OccurrenceRowAt(t.Queue, first.Number-1))
	}

	byDueTime := table.Merge[schema.OccurrenceRow, dueRange]{Query: lastDueFirst, RangeOf: rangeOf, Compare: compareLatestFirst}
	waiting, err := byDueTime.First(ctx, db, ofWaiting, maxPeerCandidates)
	if found := slices.ContainsFunc(waiting, isPeer); found || err != nil || len(waiting) < maxPeerCandidates {
		return found, err
	}
	byStart := table.Merge[schema.OccurrenceRow, int64]{
		Query:   jobsAfter,
		RangeOf: func(row schema.OccurrenceRow) int64 { return row.Queue },
		Compare: jobqueue.CompareRecording,
		Within:  func(row schema.OccurrenceRow) bool { return row.Number <= last.Number },
	}
	started, err := byStart.First(ctx, db, ofStarts, maxPeerCandidates)
	return slices.ContainsFunc(started, isPeer), err
}
