package verify

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	observersOfFeed = table.NewQuery(schema.ObserverTable, "event_store namespace sequence", "")
	checkpointHead  = table.NewQuery(schema.CheckpointTable, "projection owner_id", "", table.Show("projection owner_id through"))
	partitionOf     = table.NewQuery(schema.PartitionTable, "observer_key source", "", table.Show("observer_key source"))
	skipsOf         = table.NewQuery(schema.SkipTable, "observer_key source", "", table.Show("observer_key source"))
)

// readProjections reads how far the projections are, before any owner is read.
func (v *verifier) readProjections(ctx context.Context) error {
	read := table.Find(observersOfFeed, schema.ObserverRow{State: eventlog.ObserverState{Key: projection.Key("")}})
	if err := v.db.Read(ctx, &read.Read); err != nil {
		return err
	}
	v.projections = slices.DeleteFunc(read.Rows(), func(o schema.ObserverRow) bool { return !checkpoints.IsProjection(o.State.Key) })
	return nil
}

// projected checks that no projection which has passed the owner in the feed has a checkpoint that is behind. An absent checkpoint is
// no damage: a projection stores nothing for the owners that its IDPrefix leaves out, and the prefix is not stored.
func (c *ownerCheck) projected(number uint64) {
	if c.isSnapshot || c.Closed == schema.OwnerErased || c.Listed == 0 {
		return
	}
	for _, o := range c.projections {
		if number >= o.Cursor() {
			continue
		}
		name := strings.TrimPrefix(o.State.Key.Name, projection.Key("").Name)
		refer(c.verifier, checkpointHead, schema.CheckpointRow{Projection: name, Owner: c.ID}, func(whole *schema.CheckpointRow) {
			if whole != nil && whole.Through >= c.Listed {
				return
			}
			refer(c.verifier, schema.PagedOf, schema.PagedRow{Projection: name, Owner: c.ID}, func(paged *schema.PagedRow) {
				isAbsent := whole == nil && paged == nil
				if !isAbsent && (paged == nil || paged.Through < c.Listed) {
					c.setAside(name, o.Key)
				}
			})
		})
	}
}

// setAside checks that a projection which lacks records of the owner knows that.
func (c *ownerCheck) setAside(name string, observer int64) {
	partition := schema.PartitionRow{Observer: observer, Partition: eventlog.Partition{Source: c.ID}}
	refer(c.verifier, partitionOf, partition, func(failing *schema.PartitionRow) {
		if failing != nil {
			return
		}
		refer(c.verifier, skipsOf, partition, func(skipped *schema.PartitionRow) {
			if skipped == nil {
				c.wrong("checkpoint_missing", fmt.Sprintf(" in projection %q", name),
					"the projection has passed position %d, and its checkpoint is behind: rebuild it under a new name, also if you have changed its IDPrefix", c.Listed)
			}
		})
	})
}

// checkpoints verifies the whole checkpoints of projections, and the state checkpoints of hosts.
func (v *verifier) checkpoints(ctx context.Context) error {
	return each(ctx, v, schema.CheckpointTable, func(c schema.CheckpointRow) {
		v.looked()
		what := describeCheckpoint(c.Projection, c.Owner)
		v.referToPosition(what, c.Owner, c.Through)
		if err := (proof.Checkpoint{Through: c.Through, ProjectionVersion: c.Version, Entries: schema.DecodeEntries(c.Entries)}).Validate(); err != nil {
			v.wrong(0, "checkpoint", what, "%v", err)
		}
	})
}

func describeCheckpoint(projection, owner string) string {
	if projection == schema.StateProjection {
		return fmt.Sprintf("state checkpoint of owner %q", owner)
	}
	return fmt.Sprintf("checkpoint of projection %q for owner %q", projection, owner)
}

// referToPosition checks that the owner of a checkpoint has reached its position.
func (v *verifier) referToPosition(what, ownerID string, through uint64) {
	refer(v, schema.OwnerByID, schema.OwnerRow{ID: ownerID}, func(owner *schema.OwnerRow) {
		var at uint64
		if owner != nil {
			at = owner.Position
		}
		if owner == nil || through > at {
			v.wrong(0, "checkpoint_past_owner", what, "it is at position %d, and the owner at %d", through, moving(at))
		}
	})
}

// pagedCheckpoints verifies the large checkpoints of projections. Each is read in one call, because a runner can be changing it.
func (v *verifier) pagedCheckpoints(ctx context.Context) error {
	for s := table.NewScan(schema.PagedTable, math.MinInt64); ; s.Take() {
		listed, err := s.Next(ctx, v.db)
		if listed == nil || err != nil {
			return err
		}
		paged := table.Find(schema.PagedOf, *listed)
		pages := table.Find(schema.PagesOf, schema.PageRow{Projection: listed.Projection, Owner: listed.Owner})
		if err := v.db.Read(ctx, &paged.Read, &pages.Read); err != nil {
			return err
		}
		for row := range paged.Each {
			v.looked()
			what := describeCheckpoint(row.Projection, row.Owner)
			v.referToPosition(what, row.Owner, row.Through)
			if err := checkPages(row, pages.Rows()); err != nil {
				v.wrong(0, "checkpoint_pages", what, "%v", err)
			}
		}
		if err := v.resolveIfFull(ctx); err != nil {
			return err
		}
	}
}

func checkPages(paged schema.PagedRow, pages []schema.PageRow) error {
	if paged.Pages < 1 {
		return fmt.Errorf("it has %d pages", paged.Pages)
	}
	size := 0
	for _, page := range pages {
		entries := schema.DecodeEntries(page.Entries)
		if err := (proof.Checkpoint{Through: paged.Through, ProjectionVersion: paged.Version, Entries: entries}).Validate(); err != nil {
			return fmt.Errorf("page %d: %w", page.Page, err)
		}
		if slices.ContainsFunc(entries, func(e proof.Entry) bool { return paged.PageOf(e.EntityID) != page.Page }) {
			return fmt.Errorf("page %d has an entry of another page", page.Page)
		}
		size += schema.SizeOfEntries(entries)
	}
	if size != paged.Size {
		return fmt.Errorf("its pages have %d bytes instead of %d", size, paged.Size)
	}
	return nil
}

// strayPages finds pages without their checkpoint.
func (v *verifier) strayPages(ctx context.Context) error {
	var last schema.PagedRow
	return each(ctx, v, schema.PageTable, func(page schema.PageRow) {
		v.looked()
		key := schema.PagedRow{Projection: page.Projection, Owner: page.Owner}
		if key == last {
			return
		}
		last = key
		refer(v, schema.PagedOf, key, func(paged *schema.PagedRow) {
			if paged == nil {
				v.wrong(0, "row_without_parent", "pages of the "+describeCheckpoint(key.Projection, key.Owner), "there is no such checkpoint")
			}
		})
	})
}
