package outbox

import (
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
)

// longestOrigin has the longest subject and the longest tenant.
func longestOrigin() relay.Origin {
	name := strings.Repeat("/", countersign.MaxIdentityBytes)
	return relay.Origin{Cause: countersign.NewSubject(countersign.PartitionSubject, name, name, name, name, name), Tenant: name, IsKnown: true}
}

// mustHaveOrigins checks the origins of an owner's effects, in the order of their ids.
func mustHaveOrigins(s *session.Session, owner string, want ...relay.Origin) {
	s.Helper()
	found, err := s.Store.ListEffects(s.Context(), relay.ListEffects{Owner: owner})
	if err != nil || len(found) != len(want) {
		s.Fatalf("the effects are %.300s, want %d; %v", deep.Text(found), len(want), err)
	}
	for i, e := range found {
		if e.Origin != want[i] {
			s.Fatalf("effect %q has the origin %.300s, want %.300s", e.Effect.ID, deep.Text(e.Origin), deep.Text(want[i]))
		}
	}
}

func sendWithOrigins(s *session.Session) {
	send := func(id string, cause countersign.Subject, tenant string) {
		m := relay.Message{Kind: "orders", Key: "a", ID: id, Tenant: tenant}
		if err := relay.Send(countersign.WithCause(s.Context(), cause), s.Store.EffectStore, m); err != nil {
			s.Fatalf("send message %s: %v", id, err)
		}
	}
	longest := longestOrigin()
	send("1", longest.Cause, longest.Tenant)
	send("2", "", "")
	send("3", "any\x00text\xff", "")
	send("1", "job/other", "other")
	send("2", "job/other", "other")
	want := []relay.Origin{longest, {IsKnown: true}, {Cause: "any\uFFFDtext\uFFFD", IsKnown: true}}
	mustHaveOrigins(s, relay.OwnerOfKey("a"), want...)

	mustSettle(s, relay.SettleEffects{Lease: claimMessages(s)[0].Lease, Failed: "1", Error: "too large", Park: true})
	page, err := s.Store.ListParked(s.Context(), relay.ListParked{})
	if err != nil || len(page.Parked) != 1 || page.Parked[0].Origin != longest {
		s.Fatalf("the parked messages are %.300s, want the first one with its origin; %v", deep.Text(page), err)
	}
	mustResolve(s, s.Store.SkipParked, "a", "1")
	mustPublish(s, "a=", "a=")
	mustHaveOrigins(s, relay.OwnerOfKey("a"), want...)
}

func commitWithOrigins(s *session.Session) {
	first := relay.Origin{Cause: "message/place/1", Tenant: "eu", IsKnown: true}
	for i, origin := range []relay.Origin{first, {Cause: "job/other", Tenant: "other"}} {
		committed, err := s.Store.CommitOwner(countersign.WithCause(s.Context(), origin.Cause), durable.Commit{
			Owner: "o", Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(sample.PayloadOf("placed")), Tenant: origin.Tenant,
			Effects: []durable.Intent{{ID: "mail", Kind: "orders", Payload: sample.PayloadOf("thanks")}},
		})
		if err != nil || committed.Duplicate != (i > 0) {
			s.Fatalf("commit %d returns %s, and only the second one is a duplicate; %v", i+1, deep.Text(committed), err)
		}
		mustHaveOrigins(s, "o", first)
	}
}
