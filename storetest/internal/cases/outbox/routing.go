package outbox

import (
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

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
