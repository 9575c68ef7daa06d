package ack_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// alarms are what operators are told of messages that were given up.
type alarms struct {
	stuck   int
	refusal string
	listed  int // in the default list
}

func alarmsOf(t *testing.T, db *memory.Store) (a alarms) {
	t.Helper()
	backlogs, err := ops.Status(t.Context(), db)
	require.NoError(t, err)
	for _, b := range backlogs {
		a.stuck += b.Stuck
		a.refusal += b.Refusals
	}
	page, err := ops.List(t.Context(), db, ops.Filter{Limit: 10})
	require.NoError(t, err)
	a.listed = len(page.Items)
	counts, err := ops.Count(t.Context(), db, ops.Filter{})
	require.NoError(t, err)
	assert.Equal(t, ops.StateCount{Count: a.listed}, counts[0])
	return a
}

func TestGivenUpMessageRaisesOneAlarm(t *testing.T) {
	tier.Slow(t)
	const refusal = "a message was given up in the last hour by the consumer h: it had no attempts left (exhausted)"
	fromBroker := func(keeper ack.Keeper) func(*testing.T, *memory.Store) ack.Source {
		return func(*testing.T, *memory.Store) ack.Source {
			b := newLeasingBroker(&leasingBroker{keeper: keeper})
			b.send("", "a")
			return b
		}
	}
	fromQueue := func(t *testing.T, db *memory.Store) ack.Source {
		record := func(ctx context.Context, tx *memory.Tx) error { return tx.Record(ctx, "charge", "a", 1) }
		require.NoError(t, db.InTx(t.Context(), record))
		return ack.Jobs(db, countersign.DefaultScope())
	}
	for name, test := range map[string]struct {
		source  func(*testing.T, *memory.Store) ack.Source
		stuck   int
		refusal string
	}{
		"dead-letter destination": {fromBroker(ack.KeptByBroker), 0, refusal},
		"dropped":                 {fromBroker(ack.KeptByNobody), 0, refusal},
		"letter in the store":     {fromBroker(ack.KeptByStore), 1, ""},
		"job":                     {fromQueue, 1, ""},
	} {
		for _, old := range []int{0, 2 * ack.MaxPageLimit} {
			t.Run(fmt.Sprint(name, " behind ", old), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					db := newStore()
					for n := range old {
						req := ack.AdmitDelivery{Key: fmt.Sprint("h:", n), Delivery: "d", Malformed: "no"}
						_, err := db.AdmitDelivery(t.Context(), req)
						require.NoError(t, err)
					}
					time.Sleep(day)
					source := test.source(t, db.Store)
					stop := startConsumer(t, func(ctx context.Context) error {
						fail := func(ack.Message) error { return errors.New("a bug") }
						return runOnce(ctx, source, db, ack.Options{AttemptLimit: 1, Logger: quiet}, fail)
					})
					synctest.Wait()
					stop()

					time.Sleep(59 * time.Minute)
					assert.Equal(t, alarms{test.stuck, test.refusal, 1}, alarmsOf(t, db.Store))
					time.Sleep(time.Minute)
					assert.Equal(t, alarms{test.stuck, "", 1}, alarmsOf(t, db.Store))
					time.Sleep(23 * time.Hour)
					assert.Equal(t, alarms{test.stuck, "", test.stuck}, alarmsOf(t, db.Store))
				})
			})
		}
	}
}
