package outbox

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

var needRelay = []suite.Need{suite.NeedOwners, suite.NeedOutbox}

// ScriptCases take each step of a claim and a settlement in a fixed order. So they find in every run what a random
// history finds by chance, and their failures name the rule.
var ScriptCases = []suite.Case{
	{Group: "relays", Name: "each_claim_takes_the_next_due_effects", Needs: needRelay, Run: claimDueEffects},
	{Group: "relays", Name: "each_settlement_is_stored_whole", Needs: needRelay, Run: settleEachWay},
	{Group: "relays", Name: "owners_and_effects_are_kept_apart", Needs: needRelay, Run: sendRelayKeys},
	{Group: "relays", Name: "busy_owners_starve_no_other", Needs: needRelay, Run: serveBesideBusyOwners},
	{Group: "concurrency", Name: "takeover_of_effects_excludes_a_late_settlement", Needs: needRelay, Run: raceForLease},
}

// A script sends the requests of a relay, one at a time.
type script struct {
	*session.Session
	positions map[string]uint64 // of the owners
}

func newScript(t suite.T, h suite.Harness) *script {
	t.Helper()
	s := &script{Session: session.New(t, h), positions: map[string]uint64{}}
	s.DB.Clock.Pass(sample.Century)
	return s
}

// effect returns an effect whose kind is the part of its id before a colon.
func effect(id string) durable.Intent {
	kind, _, _ := strings.Cut(id, ":")
	return durable.Intent{ID: id, Kind: kind, Payload: sample.PayloadOf(id)}
}

func (s *script) commit(owner string, effects ...durable.Intent) {
	s.Helper()
	position := s.positions[owner]
	done, err := s.Store.CommitOwner(s.Context(), durable.Commit{
		Owner: owner, Create: true, ExpectedPosition: position, Fence: sample.FirstFence,
		Inbox: durable.Inbox{ID: fmt.Sprint(position)}, State: durable.Append(sample.PayloadOf("event")), Effects: effects,
	})
	if err != nil {
		s.Fatalf("commit: %v", err)
	}
	s.positions[owner] = done.Through
}

func (s *script) claim(req relay.ClaimEffects) []relay.Claimed {
	s.Helper()
	req.Relay = "r"
	all, err := s.Store.ClaimEffects(s.Context(), req)
	if err != nil {
		s.Fatalf("claim %+v: %v", req, err)
	}
	return all
}

// expect claims one owner, and fails with the rule unless it gets these effects. An effect that must be marked as
// repeated, or has a later attempt, is written as in "mail:1 (repeated) (attempt 2)". A store may mark others too.
func (s *script) expect(rule string, req relay.ClaimEffects, want ...string) (claimed relay.Claimed) {
	s.Helper()
	var got []string
	for _, claimed = range s.claim(req) {
		for _, p := range claimed.Publications {
			text := p.Effect.ID
			if n := len(got); p.Repeated && n < len(want) && strings.Contains(want[n], "(repeated)") {
				text += " (repeated)"
			}
			if p.Attempt != 1 {
				text += fmt.Sprintf(" (attempt %d)", p.Attempt)
			}
			got = append(got, text)
		}
	}
	if !slices.Equal(got, want) {
		s.Fatalf("%s: want the effects %q, got %q\nThe request was %+v", rule, want, got, req)
	}
	return claimed
}

func (s *script) settle(req relay.SettleEffects) {
	s.Helper()
	if _, err := s.Store.SettleEffects(s.Context(), req); err != nil {
		s.Fatalf("settle %+v: %v", req, err)
	}
}

// appliedAll returns the settlement after all effects of a claim were published.
func appliedAll(c relay.Claimed) relay.SettleEffects {
	req := relay.SettleEffects{Lease: c.Lease}
	for _, p := range c.Publications {
		req.Results = append(req.Results, relay.Result{EffectID: p.Effect.ID, Outcome: durable.Applied})
	}
	return req
}

// park parks the first effect of a claim, with an error that not every text column can hold.
func (s *script) park(c relay.Claimed) {
	s.Helper()
	s.settle(relay.SettleEffects{Lease: c.Lease, Failed: c.Publications[0].Effect.ID, Error: "it fails \x00\xff", Park: true})
}

// recordReceipt ends an effect as the application can.
func (s *script) recordReceipt(owner, id, effectID string) {
	s.Helper()
	req := durable.RecordReceipt{Owner: owner, Fence: sample.FirstFence, Receipt: sample.Applied(id, effectID)}
	if _, err := s.Store.RecordReceipt(s.Context(), req); err != nil {
		s.Fatalf("record a receipt: %v", err)
	}
}

func onlyKind(kind string) relay.ClaimEffects { return relay.ClaimEffects{Kinds: []string{kind}} }

// claimDueEffects gives an owner effects whose orders by position, by id and by insertion all differ. Each has a kind
// of its own, so a store that takes the wrong one for the first hides the owner from the right relay.
func claimDueEffects(t suite.T, h suite.Harness) {
	const order = "effects are ordered by their position and then by their id, and the first due one decides the kind"
	s := newScript(t, h)
	timer := effect("a timer:1")
	timer.NotBefore = s.Model.Now().Add(time.Hour)
	committedAt := s.Model.Now()
	s.commit("ann", effect("n:1"), effect("l:1"), timer, effect("o:1"), effect("m:1"))
	s.commit("ann", effect("c:2"), effect("b:2"), effect("d:2"))
	s.DB.Clock.Pass(time.Second)

	first := s.expect(order, onlyKind("l"), "l:1")
	if got := first.Publications[0].CommittedAt; !got.Equal(committedAt) {
		t.Fatalf("want the store's time of the commit as CommittedAt, which is %v, got %v", committedAt, got)
	}
	s.settle(appliedAll(first))
	s.settle(appliedAll(s.expect(order, onlyKind("m"), "m:1")))
	s.settle(appliedAll(s.expect("a claim has at most Effects of an owner", relay.ClaimEffects{Effects: 2}, "n:1", "o:1")))
	s.park(s.expect(order, onlyKind("b"), "b:2"))
	s.settle(appliedAll(s.expect("a parked effect holds up no other", onlyKind("c"), "c:2")))
	s.settle(appliedAll(s.expect(order, relay.ClaimEffects{}, "d:2")))

	s.DB.Clock.Pass(time.Hour - time.Second - time.Microsecond)
	s.expect("a timer is not due before its time", relay.ClaimEffects{})
	s.DB.Clock.Pass(time.Microsecond)
	s.settle(appliedAll(s.expect("a timer is due at its time", relay.ClaimEffects{}, "a timer:1")))

	s.commit("bob", effect("k:1"))
	s.commit("bob", effect("k:2"))
	limited := relay.ClaimEffects{Lease: time.Minute, AttemptLimit: 2}
	s.expect("a claim covers effects of several commits", limited, "k:1", "k:2")
	s.DB.Clock.Pass(time.Minute - time.Microsecond)
	s.expect("no claim gets an owner during its lease", limited)
	s.DB.Clock.Pass(time.Microsecond)
	s.expect("after a lease has expired, its first effect comes alone", limited, "k:1 (repeated) (attempt 2)")
	s.DB.Clock.Pass(time.Minute)
	limited.Effects = 1
	s.settle(appliedAll(s.expect("a claim parks an effect without attempts, and goes on with the next", limited, "k:2 (repeated)")))
	s.expect("a parked effect stays parked", relay.ClaimEffects{})
}

// settleEachWay renews a lease, reports failures, and settles effects that the application has touched meanwhile.
func settleEachWay(t suite.T, h suite.Harness) {
	s := newScript(t, h)
	all := relay.ClaimEffects{Lease: time.Second}
	for _, id := range []string{"k:1", "k:2", "k:3", "k:4"} {
		s.commit("ann", effect(id))
	}
	claimed := s.expect("a claim covers the first effects", all, "k:1", "k:2", "k:3", "k:4")
	results := []relay.Result{{EffectID: "k:1", Outcome: durable.Rejected}}
	s.settle(relay.SettleEffects{Lease: claimed.Lease, Results: results, Renew: time.Minute})
	s.DB.Clock.Pass(time.Second)
	s.expect("a renewal keeps the lease", all)
	s.settle(relay.SettleEffects{Lease: claimed.Lease, Results: results, Failed: "k:2", Error: "it fails"})
	s.expectReceipt("ann", results[0])
	s.expect("an owner waits for its retry", all)
	s.DB.Clock.Pass(relay.FirstRetry)
	claimed = s.expect("an effect that has failed is tried again alone", all, "k:2 (repeated) (attempt 2)")
	s.settle(relay.SettleEffects{Lease: claimed.Lease, Interrupted: "k:2"})
	s.settle(appliedAll(s.expect("an interruption costs no attempt", all, "k:2 (repeated) (attempt 2)")))

	claimed = s.expect("effects that no relay has begun come together", all, "k:3", "k:4")
	s.recordReceipt("ann", "k:4", "k:3")
	s.settle(appliedAll(claimed))
	s.expect("an effect is parked if another receipt has its id", all)

	s.commit("ann", effect("k:5"))
	claimed = s.expect("a parked effect holds up no other", all, "k:5")
	s.recordReceipt("ann", "by hand", "k:5")
	s.settle(relay.SettleEffects{Lease: claimed.Lease, Failed: "k:5", Error: "it fails"})
	s.commit("ann", effect("k:6"))
	s.commit("ann", effect("k:7"))
	claimed = s.expect("a failure delays nothing if no due effect is left", all, "k:6", "k:7")
	s.recordReceipt("ann", "by hand too", "k:6")
	s.settle(relay.SettleEffects{Lease: claimed.Lease, Failed: "k:6", Error: "it fails"})
	s.expect("an owner with a due effect waits after a failure", all)
}

// expectReceipt checks the only receipt of an owner, which a relay has recorded.
func (s *script) expectReceipt(owner string, result relay.Result) {
	s.Helper()
	img, err := s.Store.LoadOwner(s.Context(), durable.LoadOwner{Owner: owner})
	if err != nil || len(img.Receipts) != 1 {
		s.Fatalf("want one receipt after a result was sent twice, got %+v, %v", img.Receipts, err)
	}
	want := durable.Receipt{
		ID: result.EffectID, EffectID: result.EffectID, Outcome: result.Outcome, RecordedAt: img.Position, Fence: img.Fence,
		Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1},
	}
	if got := img.Receipts[0]; deep.Text(got) != deep.Text(want) {
		s.Fatalf("a relay's receipt has the effect's id, the owner's fence, and an empty payload: want %+v, got %+v", want, got)
	}
}

// serveBesideBusyOwners claims one owner at a time, while two owners always have another effect. Their ids are on both
// sides of the quiet owner's, so no order of ids serves that one. A store may choose among the oldest by chance, so it
// gets many claims.
func serveBesideBusyOwners(t suite.T, h suite.Harness) {
	const maxClaims = 60
	s := newScript(t, h)
	for _, owner := range []string{"a busy owner", "quiet", "very busy"} {
		s.commit(owner, effect("k:first"))
		s.DB.Clock.Pass(time.Second)
	}
	for n := range maxClaims {
		all := s.claim(relay.ClaimEffects{})
		if len(all) != 1 {
			t.Fatalf("want one of three waiting owners, got %+v", all)
		}
		if all[0].Owner == "quiet" {
			return
		}
		s.settle(appliedAll(all[0]))
		s.commit(all[0].Owner, effect(fmt.Sprint("k:", n)))
		s.DB.Clock.Pass(time.Second)
	}
	t.Fatalf("%d claims have passed over the owner that has waited longest", maxClaims)
}
