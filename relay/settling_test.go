package relay_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
)

// slowReceipts is a store that takes a second for each settlement.
type slowReceipts struct{ relay.Store }

func (s slowReceipts) SettleEffects(ctx context.Context, req relay.SettleEffects) (relay.Settled, error) {
	time.Sleep(time.Second)
	return s.Store.SettleEffects(ctx, req)
}

// What a relay has claimed and not settled is in its memory, and is published again after a crash.
func TestClaimsWaitForReceipts(t *testing.T) {
	const backlog = 600
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commitOwners(t, db, "order", "mail", backlog)
		counter := &claimCounter{Store: slowReceipts{adapter.Of(db)}}
		o := &outage{}
		o.start(t, counter, relay.Options{Concurrency: relay.DefaultConcurrency})
		time.Sleep(time.Second)
		assert.LessOrEqual(t, counter.owners.Load(), int64(4*relay.DefaultConcurrency))
		await(t, &o.mails, backlog, 5*time.Second)
	})
}
