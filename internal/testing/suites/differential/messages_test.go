package differential

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/mongo"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A messageStore is a backend with the ways to begin a transaction on it.
type messageStore struct {
	store.Wrapper
	raw     engine.Store
	advance func(time.Duration)
	once    transactFunc
	own     transactFunc // in a transaction of the caller's; nil if the backend has none
}

type transactFunc func(ctx context.Context, body func(ctx context.Context, tx relay.Store) error) error

func inOnce[T interface {
	once.Tx
	relay.Store
}](db once.Database[T]) transactFunc {
	return func(ctx context.Context, body func(ctx context.Context, tx relay.Store) error) error {
		_, err := once.Do(ctx, db, once.Message{Handler: "h", ID: "1"}, func(ctx context.Context, tx T) (int, error) { return 0, body(ctx, tx) })
		return err
	}
}

func newMemoryMessageStore(t *testing.T) messageStore {
	d := countersigntest.Memory(t)
	db := d.Open()
	return messageStore{store.Wrap(db), db.Store, d.Advance, inOnce(db), nil}
}

func onEachMessageStore(t *testing.T, test func(t *testing.T, db messageStore)) {
	t.Run("memory", func(t *testing.T) { test(t, newMemoryMessageStore(t)) })
	t.Run("sqlite", func(t *testing.T) {
		d := sqlitetest.New(t)
		db := d.Open()
		test(t, messageStore{store.Wrap(db), db.Store, d.Advance, inOnce(db), nil})
	})
	t.Run("postgres", func(t *testing.T) {
		d := reuse.Postgres(t)
		db := d.Open()
		test(t, messageStore{store.Wrap(db), db.Store, d.Advance, inOnce(db), func(ctx context.Context, body func(context.Context, relay.Store) error) error {
			return pgx.BeginFunc(ctx, db.Pool(), func(tx pgx.Tx) error { return body(ctx, db.Tx(tx)) })
		}})
	})
	t.Run("mongo", func(t *testing.T) {
		d := reuse.Mongo(t)
		db := d.Open()
		test(t, messageStore{store.Wrap(db), db.Store, d.Advance, inOnce(db), func(ctx context.Context, body func(context.Context, relay.Store) error) error {
			session, err := db.Client().StartSession()
			if err != nil {
				return err
			}
			defer session.EndSession(ctx)
			_, err = session.WithTransaction(ctx, func(ctx context.Context) (any, error) { return nil, body(ctx, db.Tx(ctx)) }, mongo.TransactionOptions())
			return err
		}})
	})
}

// publishDue publishes all that a relay for these kinds finds, and returns the payloads.
func (db messageStore) publishDue(t *testing.T, kinds ...string) (payloads []string) {
	t.Helper()
	for {
		claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Kinds: kinds, Owners: relay.MaxOwners})
		require.NoError(t, err)
		if len(claimed) == 0 {
			return payloads
		}
		for _, c := range claimed {
			req := relay.SettleEffects{Lease: c.Lease}
			for _, p := range c.Publications {
				payloads = append(payloads, string(p.Effect.Payload.Bytes))
				req.Results = append(req.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Rejected, Reason: "outbox test"})
			}
			_, err := db.SettleEffects(t.Context(), req)
			require.NoError(t, err)
		}
	}
}

func (db messageStore) requireSound(t *testing.T) (export string) {
	t.Helper()
	violations, err := storeadmin.Verify(t.Context(), db.raw, nil)
	require.NoError(t, err)
	require.Empty(t, violations)
	var out bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), db.raw, &out))
	return out.String()
}

// Senders meet on keys that don't exist yet, and name them in opposite orders.
func TestMessagesJoinEveryTransaction(t *testing.T) {
	t.Parallel()
	onEachMessageStore(t, func(t *testing.T, db messageStore) {
		send := func(text string, keys ...string) func(context.Context, relay.Store) error {
			return func(ctx context.Context, tx relay.Store) error {
				var messages []relay.Message
				for _, key := range keys {
					messages = append(messages, relay.Message{Kind: "k", Key: key, Payload: []byte(text)})
				}
				return relay.Send(ctx, tx, messages...)
			}
		}
		for range 2 {
			require.NoError(t, db.once(t.Context(), send("once", "once")))
		}
		assert.Equal(t, []string{"once"}, db.publishDue(t))
		if db.own == nil {
			return
		}
		var wg sync.WaitGroup
		for i := range 4 {
			wg.Go(func() { assert.NoError(t, db.own(t.Context(), send("own", []string{"a", "b", "a"}[i%2:][:2]...))) })
		}
		wg.Wait()
		assert.Equal(t, slices.Repeat([]string{"own"}, 8), db.publishDue(t))
		db.requireSound(t)
	})
}

func TestMessagesLeaveNothingBehind(t *testing.T) {
	t.Parallel()
	db := newMemoryMessageStore(t)
	ctx := t.Context()
	messages := slices.Repeat([]relay.Message{{Kind: "orders", Key: "erased"}}, 501) // more than a step of an erasure
	for i := range 3 {
		messages = append(messages, relay.Message{Kind: "orders", Key: fmt.Sprint(i)}, relay.Message{Kind: "orders"})
	}
	require.NoError(t, relay.Send(ctx, db.raw, messages...))
	require.Len(t, db.publishDue(t), len(messages))

	// This one is finished by hand, so its mark outlives its owner.
	require.NoError(t, relay.Send(ctx, db.raw, relay.Message{Kind: "orders", Key: "marked", ID: "1"}))
	receipt := durable.TerminalReceipt{ID: "1", EffectID: "1", Outcome: durable.Applied, Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1}}
	_, err := db.RecordReceipt(ctx, durable.RecordReceipt{Owner: relay.OwnerOfKey("marked"), Receipt: receipt})
	require.NoError(t, err)
	db.requireSound(t)
	feed, err := db.ReadEvents(ctx, eventlog.ReadEvents{Sequence: projection.Feed()})
	require.NoError(t, err)
	assert.Empty(t, feed.Events)

	_, err = db.EraseOwner(ctx, durable.EndOwner{Owner: relay.OwnerOfKey("erased"), Operator: "ann", Reason: "asked for"})
	require.NoError(t, err)
	assert.Equal(t, 6, strings.Count(db.requireSound(t), "outbox test"))

	db.advance(2 * time.Hour)
	_, err = retention.PruneAll(ctx, db.raw, retention.Policy{Effects: time.Hour}, nil)
	require.NoError(t, err)
	db.requireSound(t)
	assert.Empty(t, db.publishDue(t))
	export := db.requireSound(t)
	for line := range strings.Lines(export) {
		assert.NotContains(t, line, `"owner_key"`)
	}
}
