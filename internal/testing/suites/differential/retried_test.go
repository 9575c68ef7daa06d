package differential

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
)

func TestStatusAndViewAgreeOnARetriedMessageAndTheOneBehindIt(t *testing.T) {
	t.Parallel()
	inEachViewedStore(t, time.Hour, func(t *testing.T, c console, clock *movedClock) {
		ctx := t.Context()
		payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("{}")}
		_, err := c.db.CommitOwner(ctx, durable.Commit{
			Owner: "order-1", Create: true, Inbox: durable.Inbox{ID: "pay"}, State: durable.Append(payload),
			Effects: []durable.Intent{{ID: "a", Kind: "mail", Payload: payload}, {ID: "b", Kind: "stock", Payload: payload}},
		})
		require.NoError(t, err)
		claims, err := c.db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "relay"})
		require.NoError(t, err)
		_, err = c.db.SettleEffects(ctx, relay.SettleEffects{Lease: claims[0].Lease, Failed: "a", Error: "no template", Park: true})
		require.NoError(t, err)
		clock.advance(time.Hour)
		_, err = c.db.RetryParked(ctx, relay.ResolveParked{Owner: "order-1", EffectID: "a", Operator: "ann", Reason: "repaired"})
		require.NoError(t, err)

		overview, err := ops.ReadOverview(ctx, c.db)
		require.NoError(t, err)
		places := map[string]ops.Place{}
		for _, p := range overview.Places {
			places[p.Name] = p
		}
		assert.Equal(t, 1, places["stock"].Messages)
		assert.Zero(t, places["mail"].Age(overview.Now))
		_, rows := c.query(t, "SELECT waiting_since FROM "+c.tables+"unfinished_work WHERE place = 'mail'")
		assert.Equal(t, [][]string{{shown(places["mail"].Since)}}, rows)
	})
}
