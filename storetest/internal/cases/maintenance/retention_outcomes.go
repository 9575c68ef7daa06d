package storetest

import (
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
)

// keepRepublished sends messages again before their records expire: one in a commit, and one through a host.
func keepRepublished(t T, h Harness) {
	s := newSession(t, h)
	s.db.clock.pass(1000 * time.Hour)
	host := durable.NewHost(s.store, durable.Machine[int, int, int]{
		Version: 1,
		Apply:   func(sum, n int) int { return sum + n },
		Decide:  func(_, n int) (durable.Decision[int], error) { return durable.Decision[int]{Events: []int{n}}, nil },
	}, &durable.HostOptions{Create: true})
	send := func(published time.Time, want string) {
		t.Helper()
		res, err := s.handleAt("direct", "m", published)
		if got := ending(res.Duplicate, err); got != want {
			t.Errorf("commit: want the publication of %v to be %s, it was %s: %v", published, want, got, err)
		}
		res, err = host.Handle(t.Context(), durable.Grant{Owner: "hosted"}, durable.Inbox{ID: "m", PublishedAt: published}, 1)
		if got := ending(res.Duplicate, err); got != want {
			t.Errorf("host: want the publication of %v to be %s, it was %s: %v", published, want, got, err)
		}
	}
	first := s.db.clock.Now()
	send(first, "handled")
	s.db.clock.pass(4 * day)
	second := s.db.clock.Now()
	send(second, "known")
	send(first, "known") // must not move the record back
	s.db.clock.pass(3 * day)
	s.prune(retention.Policy{Inbox: 5 * day})
	send(second, "known")
	s.db.clock.pass(3 * day)
	s.prune(retention.Policy{Inbox: 5 * day})
	s.prune(retention.Policy{Inbox: 50 * day}) // a longer horizon brings no record back
	send(second, "too old")
}

// pruneBesideOtherPolicies lets another process do a step with another policy after each step of PruneAll.
func pruneBesideOtherPolicies(t T, h Harness) {
	s := newSession(t, h)
	s.db.clock.pass(1000 * time.Hour)
	other := s.db.handle().backend.(retention.Store)
	for i, policy := range []retention.Policy{{Jobs: day}, {Inbox: 100 * day}} {
		if _, err := s.handleAt("a", fmt.Sprint(i), s.db.clock.Now()); err != nil {
			t.Fatalf("commit: %v", err)
		}
		s.db.clock.pass(2 * day)
		pruned, err := retention.PruneAll(t.Context(), s.store.backend.(retention.Store), retention.Policy{Inbox: day}, func(retention.Pruned) {
			if _, err := other.Prune(t.Context(), policy); err != nil {
				t.Errorf("prune: %v", err)
			}
		})
		if err != nil || pruned.Inbox != 1 {
			t.Errorf("beside %+v, want one inbox record deleted, got %+v, %v", policy, pruned, err)
		}
	}
}

func eraseTimers(t T, h Harness) {
	s := newSession(t, h)
	s.db.clock.pass(1000 * time.Hour)
	for i, owner := range []string{"due", "later"} {
		timer := durable.Intent{ID: "remind", Payload: payloadOf("private"), NotBefore: s.db.clock.Now().Add(time.Duration(1+10*i) * day)}
		_, err := s.store.CommitOwner(t.Context(), durable.Commit{
			Owner: owner, Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payloadOf("")), Effects: []durable.Intent{timer},
		})
		if err != nil {
			t.Fatalf("commit: %v", err)
		}
	}
	s.db.clock.pass(2 * day)
	_, err := s.store.EraseOwner(t.Context(), durable.EndOwner{Owner: "due", Operator: "ann"})
	if _, ok := errors.AsType[*durable.PendingEffectsError](err); !ok {
		t.Errorf("a timer that is due must be published first: want a *PendingEffectsError, got %v", err)
	}
	closing, err := s.store.EraseOwner(t.Context(), durable.EndOwner{Owner: "later", Operator: "ann"})
	s.closes(closing, err, "ann", "ann")
	s.db.clock.pass(20 * day)
	claimed, err := s.store.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 2})
	if err != nil || len(claimed) != 1 || claimed[0].Owner != "due" {
		t.Errorf("want only the timer of the owner that was not erased, got %+v, %v", claimed, err)
	}
}
