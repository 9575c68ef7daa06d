package engine_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/stretchr/testify/assert"
)

// lateReplies delays the results of reads outside of transactions, so that other relays read the same rows meanwhile.
type lateReplies struct {
	driver.Driver
	reads atomic.Int64
}

func (d *lateReplies) Read(ctx context.Context, reads ...*driver.Read) error {
	defer time.Sleep(2 * time.Millisecond)
	if reads[0].Table.Name == "owners" {
		d.reads.Add(1)
	}
	return d.Driver.Read(ctx, reads...)
}

func TestManyRelaysRarelyChooseTheSameOwners(t *testing.T) {
	tier.Slow(t)
	const relays, claims, owners = 32, 15, 4
	synctest.Test(t, func(t *testing.T) {
		shared := usedStore(t).Store // or each relay would take part in the backfill, which reads owners too
		commitOwnersOfKind(t, shared, "mail", relays*claims*owners+1000)
		distant := &lateReplies{Driver: engine.DriverOf(shared)}
		var wg sync.WaitGroup
		for n := range relays {
			db := engine.New(distant, engine.Options{BusyTimeout: time.Minute})
			wg.Go(func() {
				for range claims {
					claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: fmt.Sprint(n), Owners: owners})
					assert.NoError(t, err)
					assert.NotEmpty(t, claimed)
				}
			})
		}
		wg.Wait()
		assert.Less(t, float64(distant.reads.Load())/(relays*claims), 2.5, "a claim reads one page, and looks for other kinds")
	})
}
