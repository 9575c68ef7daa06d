package relay_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

// fruitfulClaims counts the claims that have found something.
type fruitfulClaims struct {
	relay.Store
	count atomic.Int64
}

func (s *fruitfulClaims) ClaimEffects(ctx context.Context, req relay.ClaimEffects) ([]relay.Claimed, error) {
	claimed, err := s.Store.ClaimEffects(ctx, req)
	if len(claimed) > 0 {
		s.count.Add(1)
	}
	return claimed, err
}

// The publications of a claim end one after another, within half a millisecond.
func TestBacklogIsClaimedInLargeBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const messages = 1_000
		db := memory.New()
		sendOfKind(t, db, "mail", messages)
		claims := &fruitfulClaims{Store: adapter.Of(db)}
		var begun, published atomic.Int64
		r := relay.New(claims, relay.PublisherFunc(func(context.Context, relay.Publication) error {
			time.Sleep(time.Duration(1+begun.Add(1)%100) * 5 * time.Microsecond)
			published.Add(1)
			return nil
		}), relay.Options{})
		ended := make(chan error)
		go func() { ended <- r.Run(t.Context()) }()
		t.Cleanup(func() { assert.ErrorIs(t, <-ended, context.Canceled) })
		await(t, &published, messages, time.Second)
		assert.LessOrEqual(t, claims.count.Load(), int64(2*messages/relay.MaxOwners))
	})
}
