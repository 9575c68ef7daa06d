package outbox

import (
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	ownerrules "github.com/countersign/countersign/durable/rules"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/stretchr/testify/assert"
)

var noon = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

// queueOf returns queued effects of these kinds, with the ids a, b, c… and the positions 1, 2, 3…
func queueOf(kinds ...string) (rows []schema.EffectRow) {
	var position uint64
	for i, kind := range kinds {
		position++
		effect := durable.Effect{ID: "abcdef"[i : i+1], Kind: kind, AcceptedAt: position}
		rows = append(rows, schema.EffectRow{Effect: effect, Phase: schema.EffectQueued})
	}
	return rows
}

func TestChooseEffects(t *testing.T) {
	req := relay.ClaimEffects{Relay: "r", Kinds: []string{"mail"}, Effects: 2, AttemptLimit: 3, Lease: time.Minute}
	leaseEnd := noon.Add(req.Lease)
	exhausted := relayrules.OwnerLease{EffectID: "a", Attempts: 3, LastError: "bounced", Through: 1}
	type outcome struct {
		effects, parked, reason, kind, relay string
		attempts                             int
		at                                   time.Time
		wakesRelays                          bool
	}
	for _, tc := range []struct {
		name   string
		lease  relayrules.OwnerLease
		queued []schema.EffectRow
		isCut  bool
		want   outcome
	}{
		{
			name: "an owner without effects becomes idle", lease: relayrules.OwnerLease{At: noon, Relay: "late"},
			want: outcome{relay: "late"},
		},
		{
			name: "effects come in order up to the limit", queued: queueOf("mail", "mail", "mail"),
			want: outcome{effects: "ab", kind: "mail", relay: "r", attempts: 1, at: leaseEnd},
		},
		{
			name: "no effect overtakes one of another kind", queued: queueOf("mail", "sms", "mail"),
			want: outcome{effects: "a", kind: "mail", relay: "r", attempts: 1, at: leaseEnd},
		},
		{
			name: "the owner is left to the relay of its first effect", queued: queueOf("sms", "mail"),
			want: outcome{kind: "sms", at: noon, wakesRelays: true},
		},
		{
			name: "after a crash the first effect comes alone", queued: queueOf("mail", "mail"),
			lease: relayrules.OwnerLease{Relay: "crashed", EffectID: "a", Attempts: 2, Given: 2},
			want:  outcome{effects: "a", kind: "mail", relay: "r", attempts: 3, at: leaseEnd},
		},
		{
			name: "an exhausted effect makes room for the next ones", lease: exhausted, queued: queueOf("mail", "mail", "mail"),
			want: outcome{effects: "bc", parked: "a", reason: "bounced", kind: "mail", relay: "r", attempts: 1, at: leaseEnd},
		},
		{
			name: "parking the only effect leaves the owner idle", lease: exhausted, queued: queueOf("mail"),
			want: outcome{parked: "a", reason: "bounced", kind: "mail", attempts: 3},
		},
		{
			name: "after a cut read the owner stays due", lease: exhausted, queued: queueOf("mail"), isCut: true,
			want: outcome{parked: "a", reason: "bounced", kind: "mail", attempts: 3, at: noon, wakesRelays: true},
		},
		{
			name: "a relay parks only its own kinds", lease: exhausted, queued: queueOf("sms"),
			want: outcome{kind: "sms", attempts: 3, at: noon, wakesRelays: true},
		},
		{
			name: "the attempts of another effect do not count", lease: exhausted, queued: queueOf("mail", "mail")[1:],
			want: outcome{effects: "b", kind: "mail", relay: "r", attempts: 1, at: leaseEnd},
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			c := chooseEffects(tc.lease, tc.queued, tc.isCut, req, noon)
			got := outcome{reason: c.reason, kind: c.lease.Kind, relay: c.lease.Relay, attempts: c.lease.Attempts, at: c.lease.At, wakesRelays: c.wakesRelays}
			for _, e := range c.effects {
				got.effects += e.ID
			}
			if c.parked != nil {
				got.parked = c.parked.ID
			}
			assert.Equal(t, tc.want, got)
		})
	}
}

func TestRelayWithoutKindsGetsAllKinds(t *testing.T) {
	queued := queueOf("mail", "sms")
	assert.Equal(t, queued, chooseEffects(relayrules.OwnerLease{}, queued, false, relay.ClaimEffects{Relay: "r"}, noon).effects)
}

func TestOnlyTheFirstPublicationHasEarlierAttempts(t *testing.T) {
	queued := queueOf("mail", "mail")
	queued[1].Trace = "trace"
	c := choice{lease: relayrules.OwnerLease{Epoch: 7, Attempts: 3, Through: 1}, effects: queued}
	assert.Equal(t, relay.Claimed{Lease: relay.Lease{Owner: "o", Epoch: 7}, Publications: []relay.Publication{
		{ID: relayrules.PublicationID("s", "o", "a"), Owner: "o", Effect: queued[0].Effect, Attempt: 3, Repeated: true},
		{ID: relayrules.PublicationID("s", "o", "b"), Owner: "o", Effect: queued[1].Effect, Attempt: 1, Trace: "trace"},
	}}, c.claimed("s", "o", effectLabels{}))
}

func TestRouteLease(t *testing.T) {
	type lease = relayrules.OwnerLease
	mail := durable.Effect{ID: "a", Kind: "mail"}
	soon := noon.Add(time.Minute)
	for _, tc := range []struct {
		name        string
		before      lease
		first       durable.Effect
		want        lease
		wakesRelays bool
	}{
		{"a renewed lease stays", lease{Relay: "r", Kind: "sms", At: soon}, mail, lease{Relay: "r", Kind: "sms", At: soon}, false},
		{"an owner without effects becomes idle", lease{Kind: "mail", At: noon}, durable.Effect{}, lease{Kind: "mail"}, false},
		{"the same kind needs no other relay", lease{Kind: "mail", At: soon}, mail, lease{Kind: "mail", At: soon}, false},
		{"another kind keeps the pause", lease{Kind: "sms", At: soon}, mail, lease{Kind: "mail", At: soon}, true},
		{"an idle owner becomes due", lease{Relay: "r", Kind: "mail"}, mail, lease{Relay: "r", Kind: "mail", At: noon}, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got, wakesRelays := routeLease(tc.before, tc.first, noon)
			assert.Equal(t, tc.want, got)
			assert.Equal(t, tc.wakesRelays, wakesRelays)
		})
	}
}

func TestOnlyEffectsWithoutReceiptArePending(t *testing.T) {
	s := &ownerrules.Slice{
		Effects:   map[string]durable.Effect{"open": {ID: "open"}, "done": {ID: "done"}},
		ReceiptOf: map[string]string{"done": "receipt"},
	}
	for id, want := range map[string]bool{"open": true, "done": false, "unknown": false} {
		_, isPending := pendingEffect(s, id)
		assert.Equal(t, want, isPending, id)
	}
}

func TestParkingAgainKeepsTheOperator(t *testing.T) {
	before := []schema.ParkedRow{
		{Owner: 1, Effect: "a", Error: "old", Operator: "ann", Reason: "mended", ResolvedAt: noon},
		{Owner: 1, Effect: "b", Operator: "bob"},
		{Owner: 2, Effect: "a", Operator: "bob"},
	}
	got := keepOperator(schema.ParkedRow{Owner: 1, Effect: "a", Error: "new"}, before)
	assert.Equal(t, schema.ParkedRow{Owner: 1, Effect: "a", Error: "new", Operator: "ann", Reason: "mended"}, got)
}
