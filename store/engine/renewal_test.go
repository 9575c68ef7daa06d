package engine_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withLockedJob is a database in which another transaction has locked a job, so that reads which skip locked rows leave it out.
type withLockedJob struct {
	driver.Driver
	number uint64
}

func (d withLockedJob) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	return d.Driver.Transact(ctx, func(ctx context.Context, tx driver.Tx) error { return body(ctx, lockedJobTx{tx, d.number}) })
}

type lockedJobTx struct {
	driver.Tx
	number uint64
}

func (t lockedJobTx) Read(ctx context.Context, reads ...*driver.Read) error {
	err := t.Tx.Read(ctx, reads...)
	for _, r := range reads {
		if !r.Skip {
			continue
		}
		free := driver.Rows{Width: r.Found.Width}
		for i := range r.Found.Len() {
			if row := r.Found.Row(i); !slices.Contains(row, any(int64(t.number))) {
				copy(free.Add(), row)
			}
		}
		r.Found = free
	}
	return err
}

// A renewal that has begun in time can commit after the end of its lease. Until then, a claim sees an ended lease whose row is locked.
func TestLeaseThatMayBeRenewedKeepsItsSlot(t *testing.T) {
	const lease = time.Minute
	for name, isCompensation := range map[string]bool{"job": false, "compensation": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				claim := func(s *jobShop) []occurrence.Claimed {
					definitions := map[string]occurrence.Definition{"a": {LiveLeases: 1, AttemptLimit: 3, GivesUp: true}}
					all, err := s.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: tenant(0), Worker: "w", Lease: lease, Definitions: definitions})
					require.NoError(t, err)
					return all
				}
				s := newJobShop(t)
				s.record(tenant(0), jobs(2, occurrence.Record{Trigger: "a"}))
				running := claim(s)
				require.Len(t, running, 1)
				if isCompensation {
					_, err := s.FailOccurrence(t.Context(), occurrence.FailOccurrence{Scope: tenant(0), Lease: running[0].Lease, Error: "no", Never: true})
					require.NoError(t, err)
					running = claim(s)
					require.Len(t, running, 1)
					require.Equal(t, occurrence.GiveUpTrigger("a"), running[0].Trigger)
				}

				other := s.on(withLockedJob{s.meter.Driver, running[0].Number})
				time.Sleep(lease + time.Millisecond)
				assert.Empty(t, claim(other))
				time.Sleep(time.Second)
				assert.Len(t, claim(other), 1, "a lock that lasts is no renewal")
			})
		})
	}
}
