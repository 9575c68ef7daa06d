package relay_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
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

// Nobody can claim a key's next messages until the last ones are settled, so any pause would limit its throughput.
func TestBacklogOfOneKeyIsPublishedWithoutPauses(t *testing.T) {
	const backlog = 10 * relay.MaxEffects
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		require.NoError(t, relay.Send(t.Context(), db, slices.Repeat([]relay.Message{{Kind: "stock", Key: "a"}}, backlog)...))
		var published receiver
		runFor(t, relay.New(db, &published, relay.Options{}), time.Millisecond)
		assert.Len(t, published.ids(""), backlog)
		verified(t, db)
	})
}
