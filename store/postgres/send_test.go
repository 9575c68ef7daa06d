package postgres_test

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// sendInHandler handles a new message with one statement and some calls of Send. It returns the handler's runs and their last error.
func (s *countedStore) sendInHandler(ctx context.Context, messages ...relay.Message) (runs int, err error) {
	_, err = once.Do(ctx, s.Store, sale(rand.Text()), func(ctx context.Context, tx *postgres.Tx) (int, error) {
		runs++
		if _, err := tx.PGX.Exec(ctx, "INSERT INTO countersign.sales VALUES ($1)", 1); err != nil {
			return 0, err
		}
		for _, m := range messages {
			if err := relay.Send(ctx, tx, m); err != nil {
				return 0, err
			}
		}
		return 0, nil
	})
	return runs, err
}

func (s *countedStore) roundTripsOfSend(t *testing.T, kind string, key func() string) int {
	t.Helper()
	return s.roundTrips(t, func(int) error {
		runs, err := s.sendInHandler(t.Context(), relay.Message{Kind: kind, Key: key()})
		assert.Equal(t, 1, runs)
		return err
	})
}

// docs/run/postgres.md has these numbers.
func TestRoundTripsOfSend(t *testing.T) {
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	assert.Equal(t, 3, s.roundTripsOfSend(t, "placed", func() string { return "" }), "without a key")
	assert.Equal(t, 4, s.roundTripsOfSend(t, "placed", rand.Text), "with a new key")
	assert.Equal(t, 4, s.roundTripsOfSend(t, "shipped", func() string { return "order" }), "with a key that was used before")
}

// A kind with new keys tries its inserts in place of the read of the key, and of the statements around that read.
func TestNewKeyCostsASendNoStatement(t *testing.T) {
	parallel(t)
	config, err := pgxpool.ParseConfig(suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	var counter statementCounter
	config.ConnConfig.Tracer = &counter
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	s, err := postgres.New(t.Context(), pool, &postgres.Options{BusyTimeout: patience, PollOnly: true})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	fewestStatements := func(key func() string) int64 {
		counts := make([]int64, countedCalls)
		for i := range counts {
			counter.n.Store(0)
			_, err := once.Do(t.Context(), s, sale(rand.Text()), func(ctx context.Context, tx *postgres.Tx) (int, error) {
				tx.AgeState() // a quick transaction leaves out the state
				return 0, relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: key()})
			})
			require.NoError(t, err)
			counts[i] = counter.n.Load()
		}
		return slices.Min(counts)
	}
	assert.Equal(t, fewestStatements(func() string { return "" }), fewestStatements(rand.Text))
}

// With another driver than pgx, each statement is a round trip.
func TestNewKeySavesRoundTripsOnAnyDriver(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	handle := withoutIdle(hidingConnector{stdlib.GetPoolConnector(s.Pool())})
	defer func() { assert.NoError(t, handle.Close()) }()
	db := s.OnSQL(handle)
	count := func(kind, key func() string) int {
		return s.roundTrips(t, func(int) error {
			return errorOf(once.Do(t.Context(), db, sale(rand.Text()), func(ctx context.Context, tx *postgres.SQLTx) (int, error) {
				return 0, relay.Send(ctx, tx, relay.Message{Kind: kind(), Key: key()})
			}))
		})
	}
	placed := func() string { return "placed" }
	withoutKey := count(placed, func() string { return "" })
	tried, read := count(placed, rand.Text), count(rand.Text, rand.Text) // a kind without a history is not tried
	t.Logf("%d round trips with a try, and %d with a read", tried, read)
	assert.Equal(t, withoutKey, tried)
	assert.Less(t, tried, read)
}

// openWithNewKeys returns a store that expects a new key for the kind "placed".
func openWithNewKeys(t *testing.T) *countedStore {
	t.Helper()
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	s.roundTripsOfSend(t, "placed", rand.Text)
	return s
}

// messagesOf returns the ids of a key's messages, in the order in which they are published.
func (s *countedStore) messagesOf(t *testing.T, key string) (ids []string) {
	t.Helper()
	all, err := s.ListEffects(t.Context(), relay.ListEffects{Owner: relay.OwnerOfKey(key)})
	require.NoError(t, err)
	slices.SortFunc(all, func(a, b relay.EffectStatus) int { return cmp.Compare(a.Effect.AcceptedAt, b.Effect.AcceptedAt) })
	for _, m := range all {
		ids = append(ids, m.Effect.ID)
	}
	return ids
}

func TestTriedSendGetsTheVerdictOfARead(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openWithNewKeys(t)
	type calls [][]string // each message is an id of one letter, and then its payload
	for key, tt := range map[string]struct {
		stored     []string
		calls      calls
		isConflict bool
		want       []string
	}{
		"new key":                {calls: calls{{"b", "a"}}, want: []string{"b", "a"}},
		"used key":               {stored: []string{"c"}, calls: calls{{"b", "a"}}, want: []string{"c", "b", "a"}},
		"duplicate":              {stored: []string{"a1"}, calls: calls{{"a1"}}, want: []string{"a"}},
		"conflict":               {stored: []string{"a1"}, calls: calls{{"b", "a2"}}, isConflict: true, want: []string{"a"}},
		"duplicate in a call":    {calls: calls{{"a1", "b", "a1"}}, want: []string{"a", "b"}},
		"conflict in a call":     {calls: calls{{"a1", "a2"}}, isConflict: true},
		"duplicate in a handler": {calls: calls{{"b1"}, {"b1", "a"}}, want: []string{"b", "a"}},
		"conflict in a handler":  {calls: calls{{"a1"}, {"a2"}}, isConflict: true, want: []string{"a"}},
	} {
		send := func(ctx context.Context, db relay.Store, texts []string) error {
			var messages []relay.Message
			for _, text := range texts {
				messages = append(messages, relay.Message{Kind: "placed", Key: key, ID: text[:1], Payload: []byte(text[1:])})
			}
			return relay.Send(ctx, db, messages...)
		}
		s.roundTripsOfSend(t, "placed", rand.Text)
		require.NoError(t, send(t.Context(), s.Store, tt.stored))
		runs := 0
		isConflict, err := once.Do(t.Context(), s.Store, sale(key), func(ctx context.Context, tx *postgres.Tx) (isConflict bool, _ error) {
			runs++
			for _, call := range tt.calls {
				_, isConflict = errors.AsType[*durable.IdentityConflictError](send(ctx, tx, call))
			}
			return isConflict, nil
		})
		require.NoError(t, err, key)
		assert.Equal(t, tt.isConflict, isConflict, key)
		assert.Equal(t, 1, runs, key)
		assert.Equal(t, tt.want, s.messagesOf(t, key), key)
	}
	problems, err := storeadmin.Verify(t.Context(), s.Store.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, problems)
}

func TestTriedSendKeepsItsLabelAndTenant(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openWithNewKeys(t)
	ctx := countersign.WithDataSubject(countersign.WithTenant(t.Context(), countersign.Namespace{EventStore: "default", Name: "alp"}), "ada")
	_, err := s.sendInHandler(ctx, relay.Message{Kind: "placed", Key: "tried"}, relay.Message{Kind: "other", Key: "read"})
	require.NoError(t, err)
	claimed, err := s.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: relay.MaxOwners})
	require.NoError(t, err)
	labels := map[string]string{}
	for _, c := range claimed {
		labels[c.Publications[0].Key()] = c.Publications[0].Label
	}
	assert.NotEmpty(t, labels["tried"])
	assert.Equal(t, labels["read"], labels["tried"])
	stored, err := s.ListEffects(t.Context(), relay.ListEffects{Owner: relay.OwnerOfKey("tried")})
	require.NoError(t, err)
	assert.Equal(t, "alp", stored[0].Origin.Tenant)
}

func TestKindThatBeginsToReuseKeysStopsTrying(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openWithNewKeys(t)
	assert.Equal(t, 4, s.roundTripsOfSend(t, "placed", func() string { return "order" }))
	trips := s.roundTrips(t, func(n int) error {
		_, err := s.sendInHandler(t.Context(), relay.Message{Kind: "other", Key: strconv.Itoa(n)})
		require.NoError(t, err)
		s.writes.Store(0)
		_, err = s.sendInHandler(t.Context(), relay.Message{Kind: "placed", Key: strconv.Itoa(n)})
		return err
	})
	assert.Equal(t, 4, trips, "the new keys of another kind don't count")
}

// A tried key has its place in the order of locks, so a handler that is out of order gives way instead of deadlocking.
func TestTriedSendsInOppositeOrdersBothCommit(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openWithNewKeys(t)
	send := func(ctx context.Context, tx *postgres.Tx, key, id string) error {
		return relay.Send(ctx, tx, relay.Message{Kind: "placed", Key: key, ID: id})
	}
	holdsA, hasGivenWay := make(chan struct{}), make(chan error, 1)
	var running sync.WaitGroup
	running.Go(func() {
		<-holdsA
		var first sync.Once
		assert.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
			err := cmp.Or(send(ctx, tx, "b", "backward"), send(ctx, tx, "a", "backward"))
			first.Do(func() { hasGivenWay <- err })
			return err
		}))
	})
	meet := sync.OnceFunc(func() {
		close(holdsA)
		assert.ErrorContains(t, <-hasGivenWay, "may not be waited for")
	})
	assert.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		err := send(ctx, tx, "a", "forward")
		meet()
		return cmp.Or(err, send(ctx, tx, "b", "forward"))
	}))
	running.Wait()
	assert.Len(t, s.messagesOf(t, "a"), 2)
	assert.Equal(t, s.messagesOf(t, "a"), s.messagesOf(t, "b"))
}

// The transaction that settles both keys must not wait for the sender.
func TestKeyThatASenderHoldsDelaysNoOtherReceipt(t *testing.T) {
	parallel(t)
	s := openCounted(t, suiteDatabase(t, serverDSN(t)), "")
	held := relay.Message{Kind: "placed", Key: "held"}
	free := relay.Message{Kind: "placed", Key: "free"}
	require.NoError(t, relay.Send(t.Context(), s.Store, held, free, free))
	claimed, isLocked := make(chan struct{}), make(chan struct{})
	noteClaim := sync.OnceFunc(func() { close(claimed) })
	publish := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		assert.False(t, p.Repeated)
		noteClaim()
		<-isLocked
		return nil
	})
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { assert.ErrorIs(t, relay.New(s.Store, publish, relay.Options{}).Run(ctx), context.Canceled) })
	awaitReceipts := func(key string) {
		assert.Eventually(t, func() bool {
			all, err := s.ListEffects(t.Context(), relay.ListEffects{Owner: relay.OwnerOfKey(key)})
			return err == nil && len(all) == 2 && all[0].Receipt != nil && all[1].Receipt != nil
		}, patience, 10*time.Millisecond, key)
	}

	<-claimed
	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		err := relay.Send(ctx, tx, held)
		close(isLocked)
		awaitReceipts("free")
		return err
	}))
	awaitReceipts("held")
}
