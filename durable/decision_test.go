package durable_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// obedient is a machine whose commands are its decisions.
var obedient = durable.Machine[int, durable.Decision[int], int]{
	Version: 1,
	Apply:   func(n, _ int) int { return n + 1 },
	Decide:  func(_ int, d durable.Decision[int]) (durable.Decision[int], error) { return d, nil },
}

func TestEmptyDecisionIsRefusedAsUnchanged(t *testing.T) {
	for _, mode := range []durable.Mode{durable.EventHistory, durable.Snapshot} {
		m := obedient
		m.Mode = mode
		host := durable.NewHost(memory.New(), m, creating)
		res, err := host.Handle(t.Context(), durable.Grant{Owner: "o"}, durable.Inbox{ID: "1"}, durable.Decision[int]{Events: []int{}})
		mustBe[*durable.RefusalError](t, err, countersign.ErrRefused)
		assert.ErrorIs(t, err, durable.ErrUnchanged)
		assert.True(t, durable.RefusesDelivery(err))
		assert.False(t, res.AckSafe())
		_, _, err = host.State(t.Context(), "o")
		mustBe[*durable.UnknownOwnerError](t, err, countersign.ErrRefused)

		for _, withoutEvents := range []durable.Decision[int]{
			{Effects: []durable.EffectRequest{{}}},
			{Receipts: []durable.EffectResult{{EffectID: "e", Outcome: durable.Applied}}},
			{Latest: []durable.LatestState{{Name: "n"}}},
		} {
			err := tell(t, host, "1", withoutEvents)
			assert.ErrorIs(t, err, countersign.ErrMalformed)
			assert.False(t, durable.RefusesDelivery(err))
		}
	}
}

func TestEffectsWithoutIDsAreAllPublishedInOrder(t *testing.T) {
	const many = 120
	idsAfter := func(messages ...string) (ids []string) {
		db := memory.New()
		host := durable.NewHost(db, obedient, creating)
		d := durable.Decision[int]{Events: []int{1}}
		for i := range many {
			d.Effects = append(d.Effects, durable.EffectRequest{Kind: fmt.Sprint(i)})
		}
		for _, id := range messages {
			require.NoError(t, tell(t, host, id, d))
		}
		pending, err := db.ReadPending(t.Context(), durable.ReadPending{Owner: "o", Limit: durable.MaxPageLimit})
		require.NoError(t, err)
		for i, e := range pending {
			require.Equal(t, fmt.Sprint(i%many), e.Kind)
			ids = append(ids, e.ID)
		}
		return ids
	}
	ids := idsAfter("a", "a", "b")
	require.Len(t, ids, 2*many)
	assert.Equal(t, "0.0000.ca978112ca1bbdca", ids[0], "receivers have stored such ids")
	assert.NotContains(t, idsAfter("a", "c"), ids[many], "after a restore, another message has this position")
}

func TestMessageWithoutATimeAfterPruning(t *testing.T) {
	const month = 30 * 24 * time.Hour
	ctx := t.Context()
	test := countersigntest.Memory(t)
	test.Advance(12 * month) // the host's clock is behind
	db := test.Open()
	tapped := &tap{Store: db}
	host := durable.NewHost(tapped, obedient, creating)
	send := func(in durable.Inbox) (durable.Committed, error) {
		return host.Handle(ctx, durable.Grant{Owner: "o"}, in, durable.Decision[int]{Events: []int{1}})
	}
	prune := func() {
		test.Advance(month + time.Second)
		pruned, err := retention.PruneAll(ctx, db, retention.Policy{Inbox: month}, nil)
		require.NoError(t, err)
		require.Equal(t, 1, pruned.Inbox)
	}
	old := durable.Inbox{ID: "old", PublishedAt: test.Now()}
	_, err := send(old)
	require.NoError(t, err)
	prune()

	_, err = send(old)
	assert.True(t, durable.RefusesDelivery(err), err)
	_, err = send(durable.Inbox{ID: "new"})
	mustBe[*countersign.RetentionGapError](t, err, countersign.ErrRefused)
	assert.False(t, durable.RefusesDelivery(err), "the program is to blame")

	now := durable.Inbox{ID: "new", PublishedNow: true}
	_, err = send(now)
	require.NoError(t, err)

	tapped.onCommit = func(ctx context.Context, c durable.Commit) (durable.Committed, error) {
		tapped.onCommit = nil
		prune() // between the read and the commit
		return db.CommitOwner(ctx, c)
	}
	res, err := send(durable.Inbox{ID: "newer", PublishedNow: true})
	require.NoError(t, err)
	assert.EqualValues(t, 3, res.Through)

	_, err = db.CommitOwner(ctx, durable.Commit{Owner: "o", ExpectedPosition: 3, Inbox: now, State: durable.Append(number(1))})
	assert.ErrorContains(t, mustBe[*countersign.MalformedError](t, err, countersign.ErrMalformed), "PublishedNow")
}
