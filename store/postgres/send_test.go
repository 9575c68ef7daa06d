package postgres_test

import (
	"context"
	"crypto/rand"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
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
