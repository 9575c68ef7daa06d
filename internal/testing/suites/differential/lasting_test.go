package differential

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
)

// requireWaitingSince checks that the overview and the view count from the same time.
func requireWaitingSince(t *testing.T, c console, kind string, want time.Time) {
	t.Helper()
	overview, err := ops.ReadOverview(t.Context(), c.db)
	require.NoError(t, err)
	require.Len(t, overview.Places, 1)
	assert.Equal(t, shown(want), shown(overview.Places[0].Since), "overview")
	_, rows := c.query(t, "SELECT waiting_since FROM "+c.tables+"unfinished_work WHERE kind = '"+kind+"'")
	assert.Equal(t, [][]string{{shown(want)}}, rows, "view")
}

func TestFailingMessageOfAGateWaitsSinceItsArrival(t *testing.T) {
	t.Parallel()
	inEachViewedStore(t, 20*time.Minute, func(t *testing.T, c console, clock *movedClock) {
		arrival := clock.Now()
		for n := range 2 {
			admitted, err := c.db.AdmitDelivery(t.Context(), ack.AdmitDelivery{
				Key: "pay:1", Delivery: fmt.Sprint(n), Owner: "w", Attempt: fmt.Sprint(n),
				Fingerprints: []ack.Fingerprint{{Version: 1}},
				Terms:        ack.Terms{Effect: ack.ExternalWithoutLookup, Lease: time.Minute},
			})
			require.NoError(t, err)
			_, err = c.db.RecordEvidence(t.Context(), ack.RecordEvidence{
				Key: "pay:1", Owner: "w", FencingVersion: admitted.Record.FencingVersion,
				Steps: []ack.Step{{Event: ack.Denied, Value: "down"}},
			})
			require.NoError(t, err)
			clock.advance(10 * time.Minute)
		}
		requireWaitingSince(t, c, "delivery", arrival)
	})
}

func TestLastingFailureOfAPartitionWaitsSinceItsFirstRecord(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		commits, attempts int
		isLasting         bool
	}{
		"at the cap":    {commits: 1, attempts: eventlog.MaxRetries, isLasting: true},
		"below the cap": {commits: 1, attempts: eventlog.MaxRetries - 1},
		"a busy owner":  {commits: 2, attempts: eventlog.MaxRetries - 1, isLasting: true},
	} {
		t.Run(name, func(t *testing.T) {
			inEachViewedStore(t, 20*time.Minute, func(t *testing.T, c console, clock *movedClock) {
				ctx := t.Context()
				claim := eventlog.ClaimObserver{Key: projection.Key("totals"), Holder: "h"}
				_, err := c.db.ClaimObserver(ctx, claim)
				require.NoError(t, err)
				clock.advance(time.Minute)
				first := clock.Now()
				for n := range tt.commits {
					_, err := c.db.CommitOwner(ctx, durable.Commit{
						Owner: "order-1", Create: true, ExpectedPosition: uint64(n), //nolint:gosec // it is small
						Inbox: durable.Inbox{ID: fmt.Sprint(n)},
						State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1}),
					})
					require.NoError(t, err)
					clock.advance(19 * time.Minute / time.Duration(tt.commits))
				}
				var number uint64
				for move, err := range projection.Moves(ctx, c.db, 0) {
					require.NoError(t, err)
					number = move.Number
				}
				held, err := c.db.ClaimObserver(ctx, claim)
				require.NoError(t, err)
				failure := eventlog.PartitionProgress{Source: "order-1", From: number, Failed: true, Outage: true}
				for range tt.attempts {
					_, err := c.db.SaveObserver(ctx, eventlog.SaveObserver{
						Key: claim.Key, Fence: held.Fence, Next: number + 1,
						Partitions: []eventlog.PartitionProgress{failure},
					})
					require.NoError(t, err)
				}
				if !tt.isLasting {
					first = time.Time{}
				}
				requireWaitingSince(t, c, "partition", first)
			})
		})
	}
}
