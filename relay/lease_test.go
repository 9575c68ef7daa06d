package relay_test

import (
	"context"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// troubledKeys never renews the leases of the keys "lost" and "locked".
type troubledKeys struct{ store.Wrapper }

func (s troubledKeys) SettleEffects(ctx context.Context, req relay.SettleEffects) (relay.Settled, error) {
	switch {
	case req.Renew > 0 && req.Owner == relay.OwnerOfKey("lost"):
		return relay.Settled{}, &relay.LeaseLostError{Lease: req.Lease}
	case req.Renew > 0 && req.Owner == relay.OwnerOfKey("locked"):
		<-ctx.Done()
		return relay.Settled{}, ctx.Err()
	}
	return s.Wrapper.SettleEffects(ctx, req)
}

func TestKeyThatLosesItsLeaseCancelsNoNeighbour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		require.NoError(t, relay.Send(t.Context(), db, message("lost", "1"), message("locked", "2"), message("slow", "3")))
		var causes sync.Map
		var published receiver
		publish := func(ctx context.Context, p relay.Publication) error {
			if !p.Repeated {
				select {
				case <-ctx.Done():
					causes.Store(p.Key(), context.Cause(ctx))
					return ctx.Err()
				case <-time.After(3 * relay.DefaultLease):
				}
			}
			return published.Publish(ctx, p)
		}
		options := relay.Options{Timeout: time.Hour, Logger: silent}

		runFor(t, relay.New(troubledKeys{store.Wrap(db)}, relay.PublisherFunc(publish), options), time.Hour)

		assert.Equal(t, []string{"1", "2", "3"}, published.payloads())
		lost, _ := causes.Load("lost")
		assert.IsType(t, &relay.LeaseLostError{}, lost)
		locked, _ := causes.Load("locked")
		assert.IsType(t, &relay.LeaseExpiredError{}, locked)
		slow, _ := causes.Load("slow")
		assert.Nil(t, slow)
		verified(t, db)
	})
}

func TestPublisherThatKeepsOrEndsItsGoroutineHoldsUpNoOtherKey(t *testing.T) {
	for name, misbehave := range map[string]func(){
		"returns late":       func() { time.Sleep(time.Minute) },
		"ends its goroutine": runtime.Goexit,
	} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			require.NoError(t, relay.Send(t.Context(), db,
				message("odd", "before"), message("odd", "bad"), message("odd", "after"), message("healthy", "other")))
			var published receiver
			publish := func(ctx context.Context, p relay.Publication) error {
				if string(p.Effect.Payload.Bytes) == "bad" && p.Attempt == 1 {
					misbehave()
					return nil
				}
				return published.Publish(ctx, p)
			}
			var running sync.WaitGroup
			running.Go(func() {
				runFor(t, relay.New(db, relay.PublisherFunc(publish), relay.Options{Logger: silent}), time.Hour)
			})

			time.Sleep(100 * time.Millisecond)
			healthy, err := db.ListEffects(t.Context(), relay.ListEffects{Owner: relay.OwnerOfKey("healthy")})
			require.NoError(t, err)
			assert.NotNil(t, healthy[0].Receipt, name)

			running.Wait()
			assert.Equal(t, []string{"bad", "after"}, published.payloads()[2:], name)
			verified(t, db)
		})
	}
}
