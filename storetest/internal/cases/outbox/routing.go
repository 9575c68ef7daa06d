package storetest

import (
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
)

// mustClaimKind claims as a relay for one kind, and checks which effects it gets. It returns the last lease.
func (s *session) mustClaimKind(kind string, want ...string) (lease relay.Lease) {
	s.Helper()
	all, err := s.store.ClaimEffects(s.Context(), relay.ClaimEffects{Relay: "r", Kinds: []string{kind}, Owners: 10, Lease: time.Second})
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
func publishBehindOwnReceipts(t T, h Harness) {
	s := newSession(t, h)
	s.db.clock.pass(time.Hour)
	s.commitOf("leased", "letter:1", "mail:leased")
	s.commitOf("later", "letter:1")
	s.mustClaimKind("letter", "letter:1", "letter:1")
	s.commitOf("new", "letter:1", "mail:new")
	s.mustClaimKind("mail")

	for _, owner := range []string{"leased", "later", "new"} {
		receipt := durable.TerminalReceipt{ID: "r", EffectID: "letter:1", Outcome: durable.Applied, Payload: payloadOf("by hand")}
		if _, err := s.store.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: owner, Receipt: receipt}); err != nil {
			t.Fatalf("record a receipt: %v", err)
		}
	}
	_, err := s.store.CommitOwner(t.Context(), durable.Commit{
		Owner: "later", ExpectedPosition: 1, Inbox: durable.Inbox{ID: "next"}, State: durable.Append(payloadOf("event")),
		Effects: []durable.Intent{{ID: "mail:later", Kind: "mail", Payload: payloadOf("mail")}},
	})
	if err != nil {
		t.Fatalf("commit: %v", err)
	}
	s.mustClaimKind("mail", "mail:new")
	s.db.clock.pass(2 * time.Second) // all leases end
	s.mustClaimKind("mail", "mail:later", "mail:leased", "mail:new")
}

func waitForRetryAfter(t T, h Harness) {
	s := newSession(t, h)
	s.db.clock.pass(time.Hour)
	s.commitOf("a", "mail:1")
	failure := relay.SettleEffects{Lease: s.mustClaimKind("mail", "mail:1"), Failed: "mail:1", Error: "429", RetryAfter: time.Hour}
	if _, err := s.store.SettleEffects(t.Context(), failure); err != nil {
		t.Fatalf("settle: %v", err)
	}
	s.db.clock.pass(time.Hour - time.Second)
	s.mustClaimKind("mail")
	s.db.clock.pass(time.Second)
	s.mustClaimKind("mail", "mail:1")
}

// claimBehindBacklog limits a kind whose backlog is older than all other effects, and longer than a claim looks at.
func claimBehindBacklog(t T, h Harness) {
	s := newSession(t, h)
	s.db.clock.pass(time.Hour)
	for n := range 45 {
		s.commitOf(fmt.Sprint("hook ", n), "hook:1")
	}
	s.commitOf("mixed", "hook:1")
	s.db.clock.pass(time.Hour)
	_, err := s.store.CommitOwner(t.Context(), durable.Commit{
		Owner: "mixed", ExpectedPosition: 1, Inbox: durable.Inbox{ID: "next"}, State: durable.Append(payloadOf("event")),
		Effects: []durable.Intent{{ID: "mail:2", Kind: "mail", Payload: payloadOf("it waits for its owner's hook")}},
	})
	if err != nil {
		t.Fatalf("commit: %v", err)
	}
	s.commitOf("before", "chat:1")
	s.commitOf("after", "mail:1")
	s.commitOf("without", ":1")
	mustClaim := func(owners int, limits map[string]int, want ...string) {
		t.Helper()
		all, err := s.store.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: owners, KindLimits: limits, Lease: time.Second})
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
	s.db.clock.pass(2 * time.Second) // all leases end
	mustClaim(1, map[string]int{"hook": 1, "chat": 0, "": 0}, "mail")
	mustClaim(3, map[string]int{}, "", "chat", "hook")
}

// settleOddRun settles many effects at once, of which a user has finished one, and has taken the receipt id of another.
func settleOddRun(t T, h Harness) {
	s := newSession(t, h)
	ids := []string{"k:1", "k:2", "k:3", "k:4", "k:5", "k:6"}
	s.commitOf("a", ids...)
	req := relay.SettleEffects{Lease: s.mustClaimKind("k", ids...), Renew: time.Minute}
	for _, id := range ids {
		req.Results = append(req.Results, relay.Result{EffectID: id, Outcome: durable.Applied})
	}
	receipt := durable.TerminalReceipt{ID: "k:5", EffectID: "k:2", Outcome: durable.Rejected, Payload: payloadOf("by hand")}
	if _, err := s.store.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "a", Receipt: receipt}); err != nil {
		t.Fatalf("record a receipt: %v", err)
	}
	for range 2 { // as a renewal, and then the end of the lease
		if _, err := s.store.SettleEffects(t.Context(), req); err != nil {
			t.Fatalf("settle: %v", err)
		}
		req.Renew = 0
	}
	effects, err := s.store.ListEffects(t.Context(), relay.ListEffects{Owner: "a"})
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
