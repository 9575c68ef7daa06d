package relay_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// weighedClaims adds up the payloads that claims have brought, and keeps the byte limit of the last request.
type weighedClaims struct {
	relay.Store
	bytes     atomic.Int64
	lastLimit atomic.Int64
}

func (s *weighedClaims) ClaimEffects(ctx context.Context, req relay.ClaimEffects) ([]relay.Claimed, error) {
	s.lastLimit.Store(int64(req.Bytes))
	claimed, err := s.Store.ClaimEffects(ctx, req)
	for _, c := range claimed {
		for _, p := range c.Publications {
			s.bytes.Add(int64(len(p.Effect.Payload.Bytes)))
		}
	}
	return claimed, err
}

func TestRelayThatHoldsManyBytesAsksForSmallClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const mib, keys, perKey = 1 << 20, 12, 8
		db := memory.New()
		for n := range keys * perKey {
			require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "documents", Key: fmt.Sprint(n % keys), Payload: make([]byte, mib)}))
		}
		claims := &weighedClaims{Store: adapter.Of(db)}
		var begun, documents, prices atomic.Int64
		receiverIsBack := make(chan struct{})
		r := relay.New(claims, relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
			if p.Effect.Kind == "prices" {
				prices.Add(1)
				return nil
			}
			begun.Add(1)
			<-receiverIsBack
			documents.Add(1)
			return nil
		}), relay.Options{})
		ctx, cancel := context.WithCancel(t.Context())
		var running sync.WaitGroup
		running.Go(func() { assert.ErrorIs(t, r.Run(ctx), context.Canceled) })
		defer running.Wait()
		defer cancel()

		time.Sleep(130 * time.Millisecond) // the five claims of 8 MiB are each followed by a pause, and the small ones are not
		assert.EqualValues(t, keys, begun.Load(), "keys that are being published")
		assert.EqualValues(t, 5*8+7, claims.bytes.Load()/mib)

		for range 500 {
			require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "prices", Key: "all", Payload: []byte("1")}))
		}
		await(t, &prices, 500, time.Second)

		close(receiverIsBack)
		await(t, &documents, keys*perKey, time.Minute)
		time.Sleep(2 * time.Minute)
		assert.Zero(t, claims.lastLimit.Load(), "an idle relay still asks for small claims")
	})
}

func TestNegativeBytesOfAClaimAreMalformed(t *testing.T) {
	assert.ErrorIs(t, relay.ClaimEffects{Relay: "r", Bytes: -1}.Check(), countersign.ErrMalformed)
}
