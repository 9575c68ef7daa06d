package inspector

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// What a flow waits for is in its job's row, and has no index. So the delayed jobs of each kind of flow are sampled from both ends of the
// due index: sleeps and next attempts tend to be first, and waits without a timeout are last. All kinds share sampledFlows at each end.
const (
	sampledFlows       = 5_000
	smallestFlowSample = 4
	largestFlowSample  = 500
)

var (
	lastDelayed = table.With(firstDelayed, table.Reversed)
	errorAt     = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id last_error"))
)

// sampleWaits counts what the flows whose time has not come wait for. It reads nothing if there are none.
func sampleWaits(ctx context.Context, db driver.Reader, tallies []*tally, now time.Time) error {
	tallies = slices.DeleteFunc(slices.Clone(tallies), func(t *tally) bool { return !jobstep.IsFlow(t.Trigger) || t.later <= t.heldLater })
	if len(tallies) == 0 {
		return nil
	}
	limit := min(max(sampledFlows/len(tallies), smallestFlowSample), largestFlowSample)
	first := table.Find(firstDelayed)
	first.Limit = limit
	last := table.Find(lastDelayed)
	last.Limit = limit
	for _, t := range tallies {
		t.waits = map[string]int{}
		first.Add(t.In(schema.Delayed))
		if t.isCut || t.counts[schema.Delayed] > limit {
			last.Add(t.In(schema.Delayed))
		}
	}
	if err := db.Read(ctx, &first.Read, &last.Read); err != nil {
		return err
	}
	byKey := talliesByKey(tallies)
	isCounted := map[table.Position]bool{} // the two ends can overlap
	for _, row := range slices.Concat(first.Rows(), last.Rows()) {
		job := positionOf(schema.OccurrenceRowAt(row.Queue, row.Number))
		if isCounted[job] || row.At <= now.UnixMicro() || !isNotHeld(row) {
			continue
		}
		isCounted[job] = true
		byKey[row.QueueTrigger()].waits[waitsFor(row)]++
	}
	return nil
}

func waitsFor(row schema.OccurrenceRow) string {
	if len(row.Acts) == 0 {
		return ""
	}
	return row.DecodeActs().WaitsFor
}

// readHoldReasons reads why the first held flow of each kind is held. It reads nothing if there is none.
func readHoldReasons(ctx context.Context, db driver.Reader, tallies []*tally) error {
	reasons := table.Find(errorAt)
	for _, t := range tallies {
		if t.held > 0 && jobstep.IsFlow(t.Trigger) {
			reasons.Add(schema.OccurrenceRowAt(t.Queue, t.firstHeld))
		}
	}
	if reasons.LookUps.Len() == 0 {
		return nil
	}
	if err := db.Read(ctx, &reasons.Read); err != nil {
		return err
	}
	byKey := talliesByKey(tallies)
	for row := range reasons.Each {
		byKey[row.QueueTrigger()].holdReason = row.LastError
	}
	return nil
}
