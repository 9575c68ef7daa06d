package selftest

import (
	"context"
	"slices"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/projection"
)

const inFeed = "projections/feed_has_every_owner_that_moves"

const (
	inPages            = "projections/pages_hold_what_the_whole_checkpoint_would"
	inStateCheckpoints = "projections/state_checkpoints_end_with_their_owner"
)

// readStateCheckpoint is the request of the method with this name.
type readStateCheckpoint string

func (b *broken) ReadStateCheckpoint(ctx context.Context, owner string) (durable.StateCheckpoint, error) {
	return through(ctx, b, readStateCheckpoint(owner), func(ctx context.Context, owner readStateCheckpoint) (durable.StateCheckpoint, error) {
		return b.Backend.(durable.StateStore).ReadStateCheckpoint(ctx, string(owner))
	})
}

func (b *broken) SaveStateCheckpoint(ctx context.Context, c durable.StateCheckpoint) error {
	_, err := through(ctx, b, c, func(ctx context.Context, c durable.StateCheckpoint) (any, error) {
		return nil, b.Backend.(durable.StateStore).SaveStateCheckpoint(ctx, c)
	})
	return err
}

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
	{"leaves retracted entities in their pages", inPages, sends(func(_ *broken, r *projection.SaveCheckpoint) {
		r.Steps = slices.Clone(r.Steps)
		for i, step := range r.Steps {
			if step.Fact != nil && step.Fact.Type == proof.Retract {
				r.Steps[i].Fact = &proof.Fact{Type: proof.Amend, EntityID: step.Fact.EntityID}
			}
		}
	})},
	{"saves the steps of a replaced runner", inPages, sends(func(_ *broken, r *projection.SaveCheckpoint) { r.Fence = 0 })},
	{"says that steps are saved twice", inPages, returns(func(_ *broken, _ projection.SaveCheckpoint, _ *any, err *error) { *err = nil })},
	{"keeps the state of a closed owner", inStateCheckpoints, returns(func(_ *broken, _ readStateCheckpoint, res *durable.StateCheckpoint, _ *error) {
		res.Position = max(res.Position, 1)
	})},
	{"can't delete a state", inStateCheckpoints, sends(func(_ *broken, c *durable.StateCheckpoint) { c.Position = max(c.Position, 1) })},
	{"compacts a state", "results/closed_owners", harms[readStateCheckpoint]("Data", compacted)},
	{"keeps the first of the latest values", "projections/latest_values_replace_older_ones", sends(func(_ *broken, c *durable.Commit) {
		if c.ExpectedPosition > 0 {
			c.Latest = nil
		}
	})},
}
