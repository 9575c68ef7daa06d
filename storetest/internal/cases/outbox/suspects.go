package outbox

import (
	"fmt"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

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
