package counts

import (
	"context"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// DueJobs returns how many jobs of each trigger are due.
func DueJobs(ctx context.Context, db driver.Reader, triggers []schema.QueueTriggerRow, now time.Time) (map[schema.QueueTriggerKey]int, error) {
	tallies := make([]*tally, len(triggers))
	for i, row := range triggers {
		tallies[i] = &tally{QueueTriggerRow: row}
	}
	if err := countJobs(ctx, db, tallies, countedPhases{plain: []schema.Phase{schema.Ready, schema.Delayed}}, now, false); err != nil {
		return nil, err
	}
	due := make(map[schema.QueueTriggerKey]int, len(tallies))
	for _, t := range tallies {
		due[t.Key()] = t.counts[schema.Ready] + t.counts[schema.Delayed] - t.later
	}
	return due, nil
}
