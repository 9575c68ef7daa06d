package engine_test

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/memory"
)

type manySettler interface {
	SettleManyEffects(ctx context.Context, all []relay.SettleEffects, given [][]relay.Publication) ([]error, error)
}

func TestEachOfManySettlementsHasItsOwnVerdict(t *testing.T) {
	db := memory.New().Store
	for _, key := range []string{"lost", "published", "renewed"} {
		require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Key: key, ID: "1"}))
	}
	claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 3})
	require.NoError(t, err)
	slices.SortFunc(claimed, func(a, b relay.Claimed) int { return strings.Compare(a.Owner, b.Owner) })
	applied := []relay.Result{{EffectID: "1", Outcome: durable.Applied}}
	claimed[0].Epoch--

	verdicts, err := port.Of(db).(manySettler).SettleManyEffects(t.Context(), []relay.SettleEffects{
		{Lease: claimed[0].Lease, Results: applied},
		{Lease: claimed[1].Lease, Results: applied},
		{Lease: claimed[2].Lease, Renew: relay.MaxLease},
		{Lease: relay.Lease{Owner: "out of reach", Epoch: 1}},
	}, [][]relay.Publication{claimed[0].Publications, claimed[1].Publications, nil, nil})
	require.NoError(t, err)
	require.ErrorAs(t, verdicts[0], new(*relay.LeaseLostError))
	require.NoError(t, cmp.Or(verdicts[1], verdicts[2]))
	require.ErrorAs(t, verdicts[3], new(*store.BusyError))
	statusOf := func(c relay.Claimed) relay.EffectStatus {
		found, err := db.ListEffects(t.Context(), relay.ListEffects{Owner: c.Owner})
		require.NoError(t, err)
		return found[0]
	}
	assert.Nil(t, statusOf(claimed[0]).Receipt)
	assert.NotNil(t, statusOf(claimed[1]).Receipt)
	assert.Greater(t, time.Until(statusOf(claimed[2]).RetryAt), relay.DefaultLease)
}

func TestSettlementKeepsWhatHasEndedDuringItsLease(t *testing.T) {
	rejected := []relay.Result{{EffectID: "2", Outcome: durable.Rejected}}
	for name, end := range map[string]func(*memory.Store, relay.Lease) error{
		"renewal": func(db *memory.Store, lease relay.Lease) error {
			_, err := db.SettleEffects(t.Context(), relay.SettleEffects{Lease: lease, Results: rejected, Renew: time.Minute})
			return err
		},
		"receipt": func(db *memory.Store, lease relay.Lease) error {
			receipt := durable.TerminalReceipt{ID: "r", EffectID: "2", Outcome: durable.Rejected, Payload: schema.EmptyPayload()}
			_, err := db.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: lease.Owner, Receipt: receipt})
			return err
		},
	} {
		db := memory.New()
		require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "mail", Key: "k", ID: "1"}, relay.Message{Kind: "mail", Key: "k", ID: "2"}))
		claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
		require.NoError(t, err)
		require.NoError(t, end(db, claimed[0].Lease), name)

		applied := []relay.Result{{EffectID: "1", Outcome: durable.Applied}, {EffectID: "2", Outcome: durable.Applied}}
		verdicts, err := port.Of(db.Store).(manySettler).SettleManyEffects(t.Context(),
			[]relay.SettleEffects{{Lease: claimed[0].Lease, Results: applied}}, [][]relay.Publication{claimed[0].Publications})
		require.NoError(t, cmp.Or(err, verdicts[0]), name)
		found, err := db.ListEffects(t.Context(), relay.ListEffects{Owner: claimed[0].Owner})
		require.NoError(t, err)
		assert.Equal(t, durable.Applied, found[0].Receipt.Outcome, name)
		assert.Equal(t, durable.Rejected, found[1].Receipt.Outcome, name)
	}
}

func TestTimerOfABusyOwnerIsQueued(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHeldKeys(t)
		payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
		_, err := h.store.CommitOwner(t.Context(), durable.Commit{
			Owner: "market", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
			Effects: []durable.Intent{{ID: "close", Payload: payload, NotBefore: time.Now().Add(time.Second)}},
		})
		require.NoError(t, err)
		claimed, err := h.store.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Wait: 5 * time.Second})
		require.NoError(t, err)
		assert.Len(t, claimed, 1)
	})
}
