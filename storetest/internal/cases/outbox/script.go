package outbox

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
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

// sendRelayKeys leases and parks for owners and effects whose ids differ as little as possible. A lease or a parked
// effect must hide none of its twins.
func sendRelayKeys(t suite.T, h suite.Harness) {
	s := newScript(t, h)
	sendOwnerTwins(s)
	sendEffectTwins(s)
}

// sendOwnerTwins gives twin owners an effect with the same id. It then takes one owner after another through a lease,
// and parks its effect, while the twins that have had their turn keep theirs parked.
func sendOwnerTwins(s *script) {
	s.Helper()
	owners := sample.TwinsOf("own", durable.MaxOwnerBytes)
	slices.Reverse(owners) // the one that is nearest to all others comes first
	for _, owner := range owners {
		e := effect("k:1")
		e.Kind = owner
		s.commit(owner, e)
	}
	var claims []relay.Claimed
	var ids []string
	for _, owner := range owners {
		s.DB.Clock.Pass(time.Millisecond) // so that the epochs differ
		claimed := s.expect("the lease of one owner holds no other", onlyKind(owner), "k:1")
		if claimed.Owner != owner || slices.Contains(ids, claimed.Publications[0].ID) {
			s.Fatalf("want the owner %q, and a publication id that no other owner has; got %+v", owner, claimed)
		}
		claims = append(claims, claimed)
		ids = append(ids, claimed.Publications[0].ID)
	}
	s.expect("each owner has its own lease", relay.ClaimEffects{})
	for _, claimed := range claims {
		s.settle(relay.SettleEffects{Lease: claimed.Lease})
	}
	for _, owner := range owners {
		s.park(s.expect("an effect that is parked hides none of another owner", onlyKind(owner), "k:1"))
	}
	s.expect("each owner has its own parked effects", relay.ClaimEffects{})
}

// sendEffectTwins parks the twin effects of one owner, one after another.
func sendEffectTwins(s *script) {
	s.Helper()
	for _, id := range slices.Backward(sample.TwinsOf("nam", countersign.MaxIdentityBytes)) {
		s.commit("twin effects", effect(id))
		s.park(s.expect("an effect that is parked hides no other", relay.ClaimEffects{}, id))
	}
	s.expect("each parked effect stays parked", relay.ClaimEffects{})
}

// mustClaimKind claims as a relay for one kind, and checks which effects it gets. It returns the last lease.
func mustClaimKind(s *session.Session, kind string, want ...string) (lease relay.Lease) {
	s.Helper()
	all, err := s.Store.ClaimEffects(s.Context(), relay.ClaimEffects{Relay: "r", Kinds: []string{kind}, Owners: 10, Lease: time.Second})
	var got []string
	for _, claimed := range all {
		lease = claimed.Lease
		for _, p := range claimed.Publications {
			got = append(got, p.Effect.ID)
		}
	}
	slices.Sort(got)
	if err != nil || !slices.Equal(got, want) {
		s.Fatalf("a relay for %q got %q, want %q; %v", kind, got, want, err)
	}
	return lease
}

// publishBehindOwnReceipts lets the user finish letters. No relay for letters runs afterwards.
func publishBehindOwnReceipts(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(time.Hour)
	s.CommitEffects("leased", "letter:1", "mail:leased")
	s.CommitEffects("later", "letter:1")
	mustClaimKind(s, "letter", "letter:1", "letter:1")
	s.CommitEffects("new", "letter:1", "mail:new")
	mustClaimKind(s, "mail")

	for _, owner := range []string{"leased", "later", "new"} {
		receipt := durable.TerminalReceipt{ID: "r", EffectID: "letter:1", Outcome: durable.Applied, Payload: sample.PayloadOf("by hand")}
		if _, err := s.Store.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: owner, Receipt: receipt}); err != nil {
			t.Fatalf("record a receipt: %v", err)
		}
	}
	_, err := s.Store.CommitOwner(t.Context(), durable.Commit{
		Owner: "later", ExpectedPosition: 1, Inbox: durable.Inbox{ID: "next"}, State: durable.Append(sample.PayloadOf("event")),
		Effects: []durable.Intent{{ID: "mail:later", Kind: "mail", Payload: sample.PayloadOf("mail")}},
	})
	if err != nil {
		t.Fatalf("commit: %v", err)
	}
	mustClaimKind(s, "mail", "mail:new")
	s.DB.Clock.Pass(2 * time.Second) // all leases end
	mustClaimKind(s, "mail", "mail:later", "mail:leased", "mail:new")
}

func waitForRetryAfter(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(time.Hour)
	s.CommitEffects("a", "mail:1")
	failure := relay.SettleEffects{Lease: mustClaimKind(s, "mail", "mail:1"), Failed: "mail:1", Error: "429", RetryAfter: time.Hour}
	if _, err := s.Store.SettleEffects(t.Context(), failure); err != nil {
		t.Fatalf("settle: %v", err)
	}
	s.DB.Clock.Pass(time.Hour - time.Second)
	mustClaimKind(s, "mail")
	s.DB.Clock.Pass(time.Second)
	mustClaimKind(s, "mail", "mail:1")
}

// claimBehindBacklog limits a kind whose backlog is older than all other effects, and longer than a claim looks at.
func claimBehindBacklog(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(time.Hour)
	for n := range 45 {
		s.CommitEffects(fmt.Sprint("hook ", n), "hook:1")
	}
	s.CommitEffects("mixed", "hook:1")
	s.DB.Clock.Pass(time.Hour)
	_, err := s.Store.CommitOwner(t.Context(), durable.Commit{
		Owner: "mixed", ExpectedPosition: 1, Inbox: durable.Inbox{ID: "next"}, State: durable.Append(sample.PayloadOf("event")),
		Effects: []durable.Intent{{ID: "mail:2", Kind: "mail", Payload: sample.PayloadOf("it waits for its owner's hook")}},
	})
	if err != nil {
		t.Fatalf("commit: %v", err)
	}
	s.CommitEffects("before", "chat:1")
	s.CommitEffects("after", "mail:1")
	s.CommitEffects("without", ":1")
	mustClaim := func(owners int, limits map[string]int, want ...string) {
		t.Helper()
		all, err := s.Store.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: owners, KindLimits: limits, Lease: time.Second})
		var got []string
		for _, claimed := range all {
			got = append(got, claimed.Publications[0].Effect.Kind)
		}
		slices.Sort(got)
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("a claim of %d owners with the limits %v got the kinds %q, want %q; %v", owners, limits, got, want, err)
		}
	}
	mustClaim(5, map[string]int{"hook": 0}, "", "chat", "mail")
	mustClaim(5, map[string]int{"hook": 0})
	mustClaim(5, map[string]int{"hook": 2}, "hook", "hook")
	s.DB.Clock.Pass(2 * time.Second) // all leases end
	mustClaim(1, map[string]int{"hook": 1, "chat": 0, "": 0}, "mail")
	mustClaim(3, map[string]int{}, "", "chat", "hook")
}

// settleOddRun settles many effects at once, of which a user has finished one, and has taken the receipt id of another.
func settleOddRun(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	ids := []string{"k:1", "k:2", "k:3", "k:4", "k:5", "k:6"}
	s.CommitEffects("a", ids...)
	req := relay.SettleEffects{Lease: mustClaimKind(s, "k", ids...), Renew: time.Minute}
	for _, id := range ids {
		req.Results = append(req.Results, relay.Result{EffectID: id, Outcome: durable.Applied})
	}
	receipt := durable.TerminalReceipt{ID: "k:5", EffectID: "k:2", Outcome: durable.Rejected, Payload: sample.PayloadOf("by hand")}
	if _, err := s.Store.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "a", Receipt: receipt}); err != nil {
		t.Fatalf("record a receipt: %v", err)
	}
	for range 2 { // as a renewal, and then the end of the lease
		if _, err := s.Store.SettleEffects(t.Context(), req); err != nil {
			t.Fatalf("settle: %v", err)
		}
		req.Renew = 0
	}
	effects, err := s.Store.ListEffects(t.Context(), relay.ListEffects{Owner: "a"})
	var got []string
	for _, e := range effects {
		switch {
		case e.Receipt != nil:
			got = append(got, string(e.Receipt.Outcome))
		case !e.ParkedAt.IsZero():
			got = append(got, "parked")
		}
	}
	if want := []string{"applied", "rejected", "applied", "applied", "parked", "applied"}; err != nil || !slices.Equal(got, want) {
		t.Errorf("the effects are %q, want %q; %v", got, want, err)
	}
}

// separateSuspects loses three attempts of some effects. From then on none of them may share its process. An
// adapter may ignore that altogether, but not in part.
func separateSuspects(t suite.T, h suite.Harness) {
	const owners, lostAttempts = 3, 3
	s := session.New(t, h)
	s.DB.Clock.Pass(time.Hour)
	claim := func(req relay.ClaimEffects) []relay.Claimed {
		req.Relay, req.Owners, req.Lease = "r", 10, relay.MaxLease
		all, err := s.Store.ClaimEffects(t.Context(), req)
		if err != nil {
			t.Fatalf("claim: %v", err)
		}
		return all
	}
	settle := func(c relay.Claimed) {
		applied := relay.Result{EffectID: c.Publications[0].Effect.ID, Outcome: durable.Applied}
		if _, err := s.Store.SettleEffects(t.Context(), relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{applied}}); err != nil {
			t.Fatalf("settle: %v", err)
		}
	}
	for n := range owners {
		s.CommitEffects(fmt.Sprint("suspect ", n), "mail:1")
	}
	for range lostAttempts {
		if all := claim(relay.ClaimEffects{}); len(all) != owners {
			t.Fatalf("a claim that does not separate suspects got %d of %d owners", len(all), owners)
		}
		s.DB.Clock.Pass(time.Hour)
	}
	for n := range owners {
		all := claim(relay.ClaimEffects{SeparateSuspects: true, Wait: time.Minute})
		if isIgnored := len(all) == owners; isIgnored && !hasDriver(s.Store.Backend) {
			h.Omit(t, suite.NeedSuspects)
			return
		}
		if len(all) != 1 || all[0].Publications[0].Attempt != lostAttempts+1 {
			t.Fatalf("want one suspect, which has lost no attempt by waiting, got %+v", all)
		}
		if n == owners-1 {
			s.CommitEffects("new", "mail:1")
		}
		if beside := claim(relay.ClaimEffects{SeparateSuspects: true}); len(beside) > 0 {
			t.Fatalf("%s was claimed beside %s, which must run alone", beside[0].Owner, all[0].Owner)
		}
		settle(all[0])
	}
	if all := claim(relay.ClaimEffects{SeparateSuspects: true}); len(all) != 1 || all[0].Publications[0].Attempt != 1 {
		t.Fatalf("want the first attempt of the new owner after the last suspect, got %+v", all)
	}
}

// hasDriver reports whether a backend is a whole store on package engine, as the built-in ones are.
func hasDriver(b suite.Backend) bool {
	_, isWhole := b.(store.Backend)
	return isWhole && port.Of(b) != nil
}

// raceForLease claims an owner whose lease has expired, while its late relay settles the only effect. At most one of
// them may succeed: otherwise an effect with a receipt is published again, or the settlement overwrites the new lease.
func raceForLease(t suite.T, h suite.Harness) {
	s := newScript(t, h)
	pool := s.DB.Pool()
	for round := range h.LimitRounds(20) {
		id := fmt.Sprint("round ", round, ":1")
		e := effect(id)
		s.commit(e.Kind, e)
		late := appliedAll(s.expect("a new owner can be claimed", onlyKind(e.Kind), id))
		s.DB.Clock.Pass(time.Hour)

		var taken []relay.Claimed
		var claimErr, settleErr error
		var wg sync.WaitGroup
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			req := relay.ClaimEffects{Relay: "rival", Kinds: []string{e.Kind}}
			taken, claimErr = session.RetryUntilDone(t.Context(), func() ([]relay.Claimed, error) { return pool(0).ClaimEffects(t.Context(), req) })
		})
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			_, settleErr = session.RetryUntilDone(t.Context(), func() (relay.Settled, error) { return pool(1).SettleEffects(t.Context(), late) })
		})
		wg.Wait()
		isLost := model.Is[*relay.LeaseLostError](settleErr)
		if claimErr != nil || (settleErr != nil && !isLost) || isLost != (len(taken) > 0) {
			t.Fatalf("either the claim or the late settlement must get the owner. The claim returned %+v, %v, and the settlement %v",
				taken, claimErr, settleErr)
		}
		for _, claimed := range taken {
			s.settle(appliedAll(claimed))
		}
	}
}
