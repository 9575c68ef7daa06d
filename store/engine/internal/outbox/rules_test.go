package outbox

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	relayrules "github.com/countersign/countersign/relay/rules"
	"github.com/countersign/countersign/store/engine/internal/schema"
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
		key    string
		heldAt uint64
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
			name: "a message that keeps killing its relays holds its key", key: "k", queued: queueOf("mail", "mail"), isCut: true,
			lease: relayrules.OwnerLease{EffectID: "a", Attempts: relay.DefaultAttemptLimit},
			want:  outcome{parked: "a", reason: relayrules.OwnerLease{}.Reason(), kind: "mail", attempts: relay.DefaultAttemptLimit},
		},
		{
			name: "only messages before the parked one pass it", key: "k", heldAt: 1, queued: queueOf("mail", "mail"),
			want: outcome{effects: "a", kind: "mail", relay: "r", attempts: 1, at: leaseEnd},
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
			var owner schema.OwnerRow
			if tc.key != "" {
				owner = schema.NewReservedOwner(1, relay.OwnerOfKey(tc.key))
			}
			owner.QueueEntry = schema.QueueEntry{Lease: tc.lease, HeldAt: tc.heldAt}
			c := chooseEffects(owner, tc.queued, tc.isCut, req, noon)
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
	assert.Equal(t, queued, chooseEffects(schema.OwnerRow{}, queued, false, relay.ClaimEffects{Relay: "r"}, noon).effects)
}

func TestOnlyTheFirstPublicationHasEarlierAttempts(t *testing.T) {
	queued := queueOf("mail", "mail")
	queued[1].TraceAndMeta = "trace"
	c := choice{lease: relayrules.OwnerLease{Epoch: 7, Attempts: 3, Through: 1}, effects: queued}
	assert.Equal(t, relay.Claimed{Lease: relay.Lease{Owner: "o", Epoch: 7}, Publications: []relay.Publication{
		{ID: relayrules.PublicationID("s", "o", "a"), Owner: "o", Effect: queued[0].Effect, Attempt: 3, Repeated: true},
		{ID: relayrules.PublicationID("s", "o", "b"), Owner: "o", Effect: queued[1].Effect, Attempt: 1, Trace: "trace"},
	}}, c.claimed("s", "o", effectLabels{}))
}

func TestRoute(t *testing.T) {
	type lease = relayrules.OwnerLease
	type entry = schema.QueueEntry
	first := durable.Effect{ID: "a", Kind: "mail", AcceptedAt: 2}
	mail, sms := schema.DueKindOf("mail"), schema.DueKindOf("sms")
	held := lease{Relay: "r", At: noon.Add(time.Minute)}
	for _, tc := range []struct {
		name        string
		before      entry
		first       durable.Effect
		want        entry
		wakesRelays bool
	}{
		{"an idle owner becomes due", entry{}, first, entry{DueKind: mail, Lease: lease{At: noon}}, true},
		{"the same kind needs no other relay", entry{DueKind: mail, Lease: held}, first, entry{DueKind: mail, Lease: held}, false},
		{"another kind keeps the lease", entry{DueKind: sms, Lease: held}, first, entry{DueKind: mail, Lease: held}, true},
		{"a lease outlasts the last effect", entry{DueKind: mail, Lease: held}, durable.Effect{}, entry{Lease: held}, false},
		{"an idle owner keeps no past time", entry{DueKind: mail, Lease: lease{At: noon}}, durable.Effect{}, entry{}, false},
		{"a new effect waits for that lease", entry{Lease: held}, first, entry{DueKind: mail, Lease: held}, true},
		{"a parked message holds later ones", entry{HeldAt: 1}, first, entry{HeldAt: 1}, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got := tc.before
			assert.Equal(t, tc.wakesRelays, got.Route(tc.first, noon))
			assert.Equal(t, tc.want, got)
		})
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
