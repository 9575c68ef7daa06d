package cost_test

import (
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestCountsAndGroupsReadNoMoreOfMoreRecords(t *testing.T) {
	db := openMetered(t, "memory")
	ctx := t.Context()
	s := db.newProcess()
	registerTriggers(t, s, "done")
	allowLeases(t, s, shop.Scope(), "done")
	const step = 100
	end := func(round int, state occurrence.State) {
		require.NoError(t, record(ctx, s, shop.Scope(), jobsOf("done", round*step, (round+1)*step)...))
		settleAll(t, s, shop.Scope(), "done", state)
	}
	count := func() {
		for _, kind := range []string{"", "job", "effect", "partition", "delivery", "schedule", "trigger"} {
			require.NoError(t, errorOf(ops.Count(ctx, wrapper{store.Wrap(db.newProcess())}, ops.Filter{Kind: kind})))
		}
	}
	group := func() {
		found, err := ops.GroupErrors(ctx, wrapper{store.Wrap(db.newProcess())}, ops.Filter{Limit: step / 2})
		require.NoError(t, err)
		assert.True(t, found.IsCut)
		assert.Equal(t, step/2, found.Read)
		require.NoError(t, errorOf(ops.List(ctx, wrapper{store.Wrap(db.newProcess())}, ops.Filter{Error: "nothing has this", Limit: 2})))
	}

	end(0, occurrence.Completed)
	before := db.costOf(count)
	end(1, occurrence.Completed)
	assert.Equal(t, before, db.costOf(count), "counts")

	end(2, occurrence.Quarantined)
	before = db.costOf(group)
	end(3, occurrence.Quarantined)
	assert.Equal(t, before, db.costOf(group), "groups")
}
