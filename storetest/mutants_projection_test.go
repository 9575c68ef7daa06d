package storetest

import (
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
)

const inFeed = "projections/feed_has_every_owner_that_moves"

// inMoves returns a fault that changes pages of the feed.
func inMoves(change func(page *eventlog.Page)) fault {
	return returns(func(_ *broken, r eventlog.ReadEvents, res *eventlog.Page, _ *error) {
		if r.Sequence == projection.Feed() && len(res.Events) > 0 {
			change(res)
		}
	})
}

var projectionMutants = []mutant{
	{"the feed misses an owner", inFeed + " projections/feed_belongs_to_the_store projections/projections_follow_the_history", inMoves(func(page *eventlog.Page) { page.Events = page.Events[1:] })},
	{"the feed has an owner twice", inFeed, inMoves(func(page *eventlog.Page) { page.Events = append(page.Events, page.Events[0]) })},
	{"forgets entities", "projections/projections_follow_the_history projections/checkpoints_replace_the_one_before", returns(func(_ *broken, _ projection.ReadProgress, res *projection.Progress, _ *error) {
		res.Checkpoint.Entries = nil
	})},
	{"saves a checkpoint over a newer one", "projections/checkpoints_replace_the_one_before", sends(func(b *broken, r *projection.SaveCheckpoint) {
		if progress, err := b.Backend.ReadProgress(b.data.ended, projection.ReadProgress{Projection: r.Projection, Owner: r.Owner}); err == nil {
			r.From = progress.Checkpoint.Through
		}
	})},
	{"saves the checkpoint of a dropped projection", "projections/drop_never_restarts_a_runner", sends(func(_ *broken, r *projection.SaveCheckpoint) { r.Fence = 0 })},
	{"creates a dropped projection again", "projections/drop_never_restarts_a_runner", sends(func(_ *broken, r *eventlog.ClaimObserver) { r.MustExist = false })},
	{"accepts a skip in a projection", "projections/failing_owner_is_not_hidden_by_a_skip", sends(func(_ *broken, r *eventlog.RetryPartition) { r.Skip = false })},
	{"keeps the first of the latest values", "projections/latest_values_replace_older_ones", sends(func(_ *broken, c *durable.Commit) {
		if c.ExpectedPosition > 0 {
			c.Latest = nil
		}
	})},
}
