package outbox

import (
	"context"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
)

// named returns a message whose payload is its id.
func named(key, id string) relay.Message {
	return relay.Message{Kind: "orders", Key: key, ID: id, Payload: []byte(id)}
}

func mustResolve(s *session.Session, resolve func(context.Context, relay.ResolveParked) (relay.Settled, error), key, id string) {
	s.Helper()
	if _, err := resolve(s.Context(), relay.ResolveParked{Owner: relay.OwnerOfKey(key), EffectID: id, Operator: "ann"}); err != nil {
		s.Fatalf("retry or skip message %q: %v", id, err)
	}
}

func mustList(s *session.Session, key string, want int) []relay.EffectStatus {
	s.Helper()
	found, err := s.Store.ListEffects(s.Context(), relay.ListEffects{Owner: relay.OwnerOfKey(key)})
	if err != nil || len(found) != want {
		s.Fatalf("the messages are %.300s, want %d; %v", deep.Text(found), want, err)
	}
	return found
}

// holdKey parks the first message of several keys, and ends each hold in another way.
func holdKey(s *session.Session) {
	keys := []string{"by hand", "retried", "skipped"}
	for _, key := range keys {
		mustSend(s, named(key, "1"), named(key, "2"))
	}
	mustSend(s, named("", "1"))
	for _, c := range claimMessages(s) {
		mustSettle(s, relay.SettleEffects{Lease: c.Lease, Failed: "1", Error: "too large", Park: true})
	}
	mustSend(s, named("retried", "3"), named("other", "1"), named("", "2"))
	s.DB.Clock.Pass(time.Hour)
	mustPublish(s, "=2", "other=1")
	if found := mustList(s, "retried", 3); !found[0].HoldsKey || found[1].HeldBy != "1" || found[2].HeldBy != "1" {
		s.Errorf("want the first message to hold the others, got %.600s", deep.Text(found))
	}

	mustResolve(s, s.Store.RetryParked, "retried", "1")
	mustResolve(s, s.Store.SkipParked, "skipped", "1")
	byHand := durable.RecordReceipt{Owner: relay.OwnerOfKey("by hand"), Receipt: sample.Applied("r", "1")}
	if _, err := s.Store.RecordReceipt(s.Context(), byHand); err != nil {
		s.Fatalf("record a receipt: %v", err)
	}
	mustPublish(s, "by hand=2", "retried=1", "retried=2", "retried=3", "skipped=2")
}

// receiveMessages ends messages long after they were sent. Retention counts from their receipts.
func receiveMessages(s *session.Session) {
	mustSend(s, named("a", "1"), named("a", "2"), named("a", "3"))
	s.DB.Clock.Pass(2 * time.Hour)
	results := []relay.Result{{EffectID: "1", Outcome: durable.Applied}, {EffectID: "2", Outcome: durable.Rejected}}
	mustSettle(s, relay.SettleEffects{Lease: claimMessages(s)[0].Lease, Results: results})
	s.Prune(retention.Policy{Effects: time.Hour})
	found := mustList(s, "a", 3)
	for i, want := range results {
		got := found[i].Receipt
		if got == nil || got.ID != want.EffectID || got.Outcome != want.Outcome || !found[i].ReceivedAt.Equal(s.Model.Now()) {
			s.Fatalf("want the receipt %+v of just now, got %.600s", want, deep.Text(found[i]))
		}
	}
	img, err := durable.Recover(s.Context(), s.Store, relay.OwnerOfKey("a"))
	if err != nil || len(img.Receipts) != 2 || len(img.Pending) != 1 {
		s.Errorf("want an owner with two receipts and a pending message, got %.600s; %v", deep.Text(img), err)
	}
	s.DB.Clock.Pass(2 * time.Hour)
	s.Prune(retention.Policy{Effects: time.Hour})
	mustList(s, "a", 1)
}
