package rules_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ack/rules"
	"github.com/countersign/countersign/internal/transitions"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// Random histories go through every transition of the table, and through no other. What must never happen does not: an
// acknowledgment without evidence, a lower fencing version, a change by somebody who has not reserved the message.
func TestRandomHistoriesFollowTheTable(t *testing.T) {
	const seed = 1
	g := rand.New(rand.NewPCG(seed, 1))
	table, seen, possible := map[string]bool{}, map[string]bool{}, map[ack.State][]ack.Event{}
	for _, tr := range transitions.All() {
		table[fmt.Sprint(tr.From, " ", tr.Event, " ", tr.To)] = true
		possible[tr.From] = append(possible[tr.From], tr.Event)
	}
	shapes := []ack.EffectShape{ack.LocalAtomic, ack.LocalWithOutbox, ack.ExternalWithKey, ack.ExternalWithoutLookup, ack.Reproducible}
	for range 3_000 {
		now := time.Unix(1000, 0)
		terms := ack.Terms{Effect: shapes[g.IntN(len(shapes))], HandoffIsComplete: g.IntN(2) == 0, AttemptLimit: g.IntN(3), Lease: time.Minute, ProviderWindow: time.Duration(g.IntN(3)) * time.Minute}
		var known *ack.Record
		for range 20 {
			now = now.Add(time.Duration(g.IntN(3)) * 30 * time.Second)
			before := ack.Record{}
			if known != nil {
				before = *known
			}
			event := possible[before.State][g.IntN(len(possible[before.State]))]
			if g.IntN(5) == 0 {
				event = possible[ack.Reserved][g.IntN(len(possible[ack.Reserved]))]
			}
			if event == ack.Admit || known == nil {
				r, refused, err := rules.Admit(known, ack.AdmitDelivery{Key: "k", Delivery: "d", Terms: terms, Fingerprints: []ack.Fingerprint{{Version: 1}}}, now)
				require.NoError(t, err)
				require.Empty(t, refused)
				known, event = &r, ack.Admit
			} else {
				owner, stale := before.Owner, g.IntN(10) == 0
				if event == ack.Reserve || stale {
					owner = fmt.Sprint("w", g.IntN(1000))
				}
				r, err := rules.Advance(known, ack.RecordEvidence{Key: "k", Owner: owner, FencingVersion: before.FencingVersion, Steps: []ack.Step{{Event: event, Value: "v", ProviderKey: fmt.Sprint(g.IntN(2))}}}, now)
				if err != nil {
					require.Equal(t, before, r, "a refusal changes nothing")
					continue
				}
				require.False(t, stale && event != ack.Reserve && event != ack.Reopen && owner != before.Owner, "%s by %s, who has not reserved %+v", event, owner, before)
				known = &r
			}
			step := fmt.Sprint(before.State, " ", event, " ", known.State)
			require.True(t, table[step], "%s is not in the table", step)
			seen[step] = true
			require.GreaterOrEqual(t, known.FencingVersion, before.FencingVersion)
			require.Empty(t, transitions.MissingField(*known), "%+v", known)
			known.AsOf = now
			if d := ack.Decide(*known); d.Acknowledge {
				require.NotEmpty(t, known.Evidence)
				require.NotEmpty(t, known.Reference)
			}
		}
	}
	for step := range table {
		assert.True(t, seen[step], "%s has not happened", step)
	}
}

func TestUnknownMessageHasNoEvidence(t *testing.T) {
	_, err := rules.Advance(nil, ack.RecordEvidence{Key: "k", Owner: "w", Steps: []ack.Step{{Event: ack.Reserve}}}, time.Now())
	wrong, ok := errors.AsType[*ack.RefusedError](err)
	require.True(t, ok)
	assert.Equal(t, ack.NotAllowed, wrong.Reason)
}

// A redelivery is compared under the version of the fingerprint that is stored.
func TestFingerprintsAreComparedUnderTheirVersion(t *testing.T) {
	now := time.Now()
	admit := func(known *ack.Record, prints ...ack.Fingerprint) (ack.Record, ack.Refusal) {
		r, refused, err := rules.Admit(known, ack.AdmitDelivery{Key: "k", Delivery: "d", Fingerprints: prints}, now)
		require.NoError(t, err)
		return r, refused
	}
	one, two := ack.FingerprintOf(1, "a"), ack.FingerprintOf(2, "a", "b")
	r, _ := admit(nil, one)
	after, refused := admit(&r, two, one)
	assert.Empty(t, refused)
	assert.Equal(t, one, after.Fingerprint)
	_, refused = admit(&r, two)
	assert.Equal(t, ack.OtherVersion, refused, "the contract doesn't know the old version any more")
	_, refused = admit(&r, two, ack.FingerprintOf(1, "b"))
	assert.Equal(t, ack.Conflict, refused)
	assert.NotEqual(t, ack.FingerprintOf(1, "ab", "c"), ack.FingerprintOf(1, "a", "bc"))
}

// A record stays while its effect is unfinished, whatever its shape.
func TestOpenEffectsAreNotPruned(t *testing.T) {
	for _, effect := range []ack.EffectShape{ack.LocalAtomic, ack.Reproducible, ack.LocalWithOutbox, ack.ExternalWithKey, ack.ExternalWithoutLookup} {
		r, _, err := rules.Admit(nil, ack.AdmitDelivery{
			Key: "k", Delivery: "d", Fingerprints: []ack.Fingerprint{{Version: 1}}, Owner: "w", Attempt: "w", Terms: ack.Terms{Effect: effect, Lease: time.Second},
		}, time.Now())
		require.NoError(t, err)
		require.True(t, r.Unanswered)
		assert.False(t, rules.CanBePruned(r), effect)
	}
}
