package postgres_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A transaction that cancels a job must unblock the next one of its order key. If its snapshot is older than the block, it must fail.
func TestOldSnapshotLeavesNoJobBlocked(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for name, c := range map[string]struct {
		keys, earlier int
		delay         time.Duration
	}{
		"blocked by its record": {keys: 1, earlier: 2},
		"blocked by a claim":    {keys: 100, earlier: 1, delay: time.Hour},
	} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			s := wired(t, &wire{}, modes[0], nil)
			recordJobs(t, s, 0, 100)
			require.Empty(t, claimJobs(t, s, 1, 0)) // the first claim runs the backfill
			record := func(id string, notBefore time.Time) (ids []string) {
				var records []occurrence.Record
				for key := range c.keys {
					job := occurrence.Record{Trigger: "send", IdempotencyID: fmt.Sprint(id, key), OrderKey: fmt.Sprint(key), NotBefore: notBefore, Payload: []byte("1")}
					records = append(records, job)
					ids = append(ids, occurrence.ID(jobs, job.Trigger, job.IdempotencyID))
				}
				require.NoError(t, errorOf(occurrence.NewClient(s, jobs).RecordAll(ctx, records...)))
				return ids
			}
			var earlier []string
			for i := range c.earlier {
				earlier = append(earlier, record(fmt.Sprint(i, "/"), time.Now().Add(c.delay-time.Minute))...)
			}
			cancelEarlier := func(meanwhile func()) error {
				return pgx.BeginTxFunc(ctx, s.Pool(), pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
					require.NoError(t, errorOf(tx.Exec(ctx, "SELECT 1")))
					meanwhile()
					for _, id := range earlier {
						if _, err := s.Tx(tx).CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: jobs, ID: id, Operator: "ann"}); err != nil {
							return err
						}
					}
					return nil
				})
			}
			err := cancelEarlier(func() {
				record("next/", time.Time{})
				if c.delay > 0 {
					require.Empty(t, claimJobs(t, s, 1, 0))
				}
			})
			if assert.ErrorIs(t, err, countersign.ErrRetryable) {
				require.NoError(t, cancelEarlier(func() {}))
			}
			assert.Len(t, claimJobs(t, s, 100, 0), c.keys)
		})
	}
}
