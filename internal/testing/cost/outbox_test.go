package cost_test

import (
	"slices"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/storereader"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOutboxCountsReadNoPublishedMessages(t *testing.T) {
	db := openMetered(t, "memory")
	ctx := t.Context()
	s := db.newProcess()
	const batch = 50
	send := func() {
		require.NoError(t, relay.Send(ctx, s, slices.Repeat([]relay.Message{{Kind: "stock", Key: "a"}}, batch)...))
	}
	// Each round publishes the older batch, and leaves the newer one behind a failure.
	round := func() {
		send()
		for _, fails := range []bool{false, true} {
			db.clock.Advance(time.Hour)
			for published := 0; published < batch; {
				claimed, err := s.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Effects: batch - published})
				require.NoError(t, err)
				req := relay.SettleEffects{Lease: claimed[0].Lease}
				if fails {
					req.Failed, req.Error = claimed[0].Publications[0].Effect.ID, "refused"
					published = batch
				} else {
					for _, p := range claimed[0].Publications {
						req.Results = append(req.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
					}
					published += len(req.Results)
				}
				require.NoError(t, errorOf(s.SettleEffects(ctx, req)))
			}
		}
	}
	look := func() {
		b, err := storereader.New(port.Of(db.newProcess()).(inspect.Port)).Backlog(ctx, inspect.ReadBacklog{Effects: true})
		require.NoError(t, err)
		require.Len(t, b.Effects, 1)
		assert.Equal(t, batch, b.Effects[0].Detail.Pending)
		page, err := ops.List(ctx, db.newProcess(), ops.Filter{Kind: "effect", State: "retrying"})
		require.NoError(t, err)
		assert.Contains(t, page.Items[0].Note, " 49 more messages")
	}
	send()
	round()
	before := db.costOf(look)
	for range 4 {
		round()
	}
	after := db.costOf(look)
	assert.Equal(t, before.statements, after.statements)
	assert.Equal(t, before.rows, after.rows)
}

func TestClaimOfAKeyReadsNoMoreOfALongerBacklog(t *testing.T) {
	db := openMetered(t, "memory")
	ctx := t.Context()
	s := db.newProcess()
	costBehind := func(more int) readCost {
		require.NoError(t, relay.Send(ctx, s, slices.Repeat([]relay.Message{{Kind: "stock", Key: "a"}}, more)...))
		return db.costOf(func() {
			claimed, err := s.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Effects: 10})
			require.NoError(t, err)
			require.NoError(t, errorOf(s.SettleEffects(ctx, published(claimed[0]))))
		})
	}
	costBehind(30) // the first claim also checks the store's id
	before, after := costBehind(10), costBehind(500)
	assert.Equal(t, before.statements, after.statements)
	assert.Equal(t, before.rows, after.rows)
}

func TestLastRunsReadNoMoreOfMoreRuns(t *testing.T) {
	db := openMetered(t, "memory")
	ctx := t.Context()
	s := db.newProcess()
	registerTriggers(t, s, "report")
	allowLeases(t, s, shop.Scope(), "report")
	schedule := occurrence.Schedule{ID: "report", Trigger: "report", Cron: "@every 1m", Missed: occurrence.MissedAll}
	require.NoError(t, s.SetSchedule(ctx, occurrence.SetSchedule{Scope: shop.Scope(), Schedule: schedule}))
	runFor := func(d time.Duration) {
		db.clock.Advance(d)
		require.NoError(t, errorOf(s.TickSchedules(ctx, shop.Scope())))
		settleAll(t, s, shop.Scope(), "report", occurrence.Completed)
	}
	look := func() {
		page, err := ops.List(ctx, db.newProcess(), ops.Filter{Kind: "schedule"})
		require.NoError(t, err)
		last := db.clock.Now().UTC().Truncate(time.Minute).Format(time.DateTime)
		assert.Contains(t, page.Items[0].Note, "Last run: "+last+" UTC, completed, job/")
	}
	runFor(10 * time.Minute)
	before := db.costOf(look)
	runFor(90 * time.Minute)
	after := db.costOf(look)
	assert.Equal(t, before.statements, after.statements)
	assert.Equal(t, before.rows, after.rows)
}
