package engine_test

import (
	"context"
	"math"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// besideSnapshot takes virtual time for each read. Those from the beginning of the due index can take longer than others.
type besideSnapshot struct {
	driver.Driver
	anyRead, fullLook time.Duration
	fullLooks         int
}

func (d *besideSnapshot) Read(ctx context.Context, reads ...*driver.Read) error {
	took := d.anyRead
	for _, r := range reads {
		isDueIndex := r.Index != nil && r.Index.Name == "occurrences_agenda" && r.After > 0
		if isDueIndex && r.LookUps.Len() > 0 && r.LookUps.Row(0)[r.Equal] == int64(math.MinInt64) {
			took = max(took, d.fullLook)
			d.fullLooks++
		}
	}
	time.Sleep(took)
	return d.Driver.Read(ctx, reads...)
}

// newWarmShop returns a shop that has worked 1,000 jobs quickly, and has more.
func newWarmShop(t *testing.T) (*jobShop, *besideSnapshot) {
	s := newJobShop(t)
	db := &besideSnapshot{Driver: s.meter.Driver, anyRead: time.Millisecond}
	s = s.on(db)
	s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", LiveLeases: 1000})
	s.record(tenant(0), jobs(1200, occurrence.Record{Trigger: "a"}))
	s.complete(s.claim(tenant(0), 1000))
	s.configure(occurrence.ConfigureTrigger{Scope: tenant(0), Trigger: "a", LiveLeases: 2})
	return s, db
}

func (s *jobShop) work(n int) (ids []string) {
	for range n {
		claimed := s.claim(tenant(0), 1)
		require.Len(s, claimed, 1)
		s.complete(claimed)
		ids = append(ids, claimed[0].IdempotencyID)
	}
	return ids
}

func TestClaimsBesideAnOldSnapshotTakeAShortcut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, db := newWarmShop(t)
		db.fullLook = 20 * time.Millisecond
		s.work(20)
		db.fullLooks = 0
		s.work(100)
		assert.Less(t, db.fullLooks, 5)

		running := s.claim(tenant(0), 10)
		assert.Len(t, running, 2)
		assert.Empty(t, s.claim(tenant(0), 10), "the limit of leases holds")
		s.complete(running)

		s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: "urgent", Priority: 1}))
		time.Sleep(2 * time.Second)
		assert.Equal(t, []string{"urgent0"}, s.work(1), "the shortcut ends")

		s.work(78)
		s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: "last", Priority: 2}))
		assert.Equal(t, []string{"last0"}, s.work(1), "a full look follows if the shortcut finds nothing")
	})
}

func TestSlowMachineIsNoReasonForAShortcut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, db := newWarmShop(t)
		db.anyRead = 20 * time.Millisecond
		s.work(20)
		s.record(tenant(0), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: "urgent", Priority: 1}))
		assert.Equal(t, []string{"urgent0"}, s.work(1))
	})
}
