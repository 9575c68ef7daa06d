package command_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A stillClock stands still until it is moved.
type stillClock struct{ now time.Time }

func (c *stillClock) Now() time.Time          { return c.now }
func (c *stillClock) advance(d time.Duration) { c.now = c.now.Add(d) }

// newServerAt is newServer with a clock of the test. It also returns a handle of the database.
func newServerAt(t *testing.T, clock *stillClock) (*server, *memory.Store) {
	s := newServer(t)
	db := memory.OpenWith(s.databases[shopDSN], &memory.Options{Clock: clock})
	s.program.Open = func(context.Context, command.Request) (command.Backend, error) {
		return memory.OpenWith(s.databases[shopDSN], &memory.Options{Clock: clock}), nil
	}
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return s, db
}

func TestStatusTellsTheReasonsApart(t *testing.T) {
	clock := &stillClock{time.Now()}
	s, db := newServerAt(t, clock)
	incident.FillWaits(t, db, clock.advance)

	out := s.run(1, "status")
	assert.Regexp(t, `/invoice +4 +30m +0 +0 +4 jobs are failing: `+incident.FailingError+"\n", out)
	for _, line := range []string{
		"order: 5 sleeping, 6 awaiting_signal, 1 awaiting_children, 3 in_doubt, 2 held\n",
		"/import: 9 due\n",
		"/invoice: 4 retrying\n",
		"/newsletter: 7 rate_limited\n",
		"/ship: 9 scheduled, 8 behind_order_key\n",
	} {
		assert.Contains(t, out, line)
	}
	_, late, _ := strings.Cut(out, "late, for more than 10m:")
	assert.Contains(t, late, "/invoice\n")
	assert.NotContains(t, late, "/import")

	assert.Contains(t, s.run(1, "status -json"), `"waits":{"retrying":4},"failing":4,"failing_since":`)
}

func TestStatusShowsTheSizeAndTheErrorOfTheOutbox(t *testing.T) {
	s, db := newServerAt(t, &stillClock{time.Now()})
	for _, key := range []string{"a", "b", "c"} {
		for range 100 {
			require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: "stock", Key: strings.Repeat(key, 200)}))
		}
	}
	claimed, err := db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 1})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	long := "publish to the broker:\n" + strings.Repeat("é", 300) + ": connection refused"
	_, err = db.SettleEffects(t.Context(), relay.SettleEffects{Lease: claimed[0].Lease, Failed: claimed[0].Publications[0].Effect.ID, Error: long})
	require.NoError(t, err)

	status := func(args ...string) string { // s.run would take the subject of the message for the name of another program
		var out strings.Builder
		require.Zero(t, command.Run(t.Context(), s.program, args, nil, &out, &out), out.String())
		return out.String()
	}
	assert.Regexp(t, `stock +300 .* in 3 keys; next attempt in 1s; effect/.* is tried again: publish to the broker:\\né+ … é+: connection refused\n`, status("status"))
	out := status("status", "-json")
	assert.Contains(t, out, `"waiting":3,`)
	assert.Contains(t, out, `"failing":1,"messages":300,"retry_at":`)
}

func TestStatusAsksForNoAttentionAfterAFinalRefusal(t *testing.T) {
	clock := &stillClock{time.Now().Add(-24 * time.Hour)}
	s, db := newServerAt(t, clock)
	incident.GiveUp(t, db, "pay:declined", incident.Declined)
	_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: "orders:1", Delivery: "d", Malformed: "a bug", Refusal: ack.Exhausted})
	require.NoError(t, err)
	assert.Regexp(t, `(?s)given up in the last hour by the consumer orders.*1 needs attention`, s.run(0, "status"))
	assert.Contains(t, s.run(0, "retry -reason fixed -all calls"), "0 refused", "a refusal can't be retried")

	*clock = stillClock{time.Now()}
	out := s.run(0, "status")
	assert.Contains(t, out, "1 was given up; 1 delivery was refused")
	assert.NotContains(t, out, "attention")

	incident.GiveUp(t, db, "pay:outage", incident.Exhausted)
	assert.Contains(t, s.run(0, "status"), "1 needs attention", "although nothing is stuck")
}

func TestStatusLeadsToANewRefusalAmongOldOnes(t *testing.T) {
	clock := &stillClock{time.Now().Add(-2 * time.Hour)}
	s, db := newServerAt(t, clock)
	refuse := func(key string) {
		_, err := db.AdmitDelivery(t.Context(), ack.AdmitDelivery{Key: key, Delivery: "d", Malformed: "no", Refusal: ack.Conflict})
		require.NoError(t, err)
	}
	for n := range 5_000 {
		refuse(fmt.Sprint("mails:", n))
	}
	*clock = stillClock{time.Now()}
	assert.NotContains(t, s.run(0, "status"), "in the last hour")

	refuse("orders:7")
	const list = "list -state refused -since 1h calls"
	assert.Contains(t, s.run(0, "status"), "by the consumer orders: its key belongs to another message (conflict)\nto see the new ones:\n  shopctl "+list)
	assert.Contains(t, s.run(0, list), "delivery/orders:7")

	refuse("orders:8")
	filter := ops.Filter{Kind: "delivery", Since: time.Now().Add(-time.Hour), Limit: 1}
	for _, want := range []string{"delivery/orders:7", "delivery/orders:8"} {
		page, err := ops.List(t.Context(), db, filter)
		require.NoError(t, err)
		require.Len(t, page.Items, 1)
		assert.EqualValues(t, want, page.Items[0].Subject)
		filter.After = page.Next
	}
}
