package storetest

import (
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
)

func keepResentAnswers(t T, h Harness) {
	s := newSession(t, h)
	s.create("till", durable.EventHistory)
	send := func(published time.Time, answer string) {
		t.Helper()
		m := once.Message{Handler: "sell", ID: "message", PublishedAt: published}
		if got, err := deliver(t.Context(), s.store, "till", m, answer, nil); got != "first" || err != nil {
			t.Fatalf("%+v: want the first answer, got %q, %v", m, got, err)
		}
	}
	policy := retention.Policy{Answers: 5 * day}
	original := s.db.clock.Now()
	send(original, "first")
	s.db.clock.pass(3 * day)
	resent := s.db.clock.Now()
	send(resent, "second")
	send(original, "third") // a late delivery must not move the time back
	s.db.clock.pass(3 * day)
	s.prune(policy)
	send(resent, "fourth")

	s.db.clock.pass(6 * day)
	if p := s.prune(policy); p.Answers != 1 {
		t.Errorf("want the answer deleted in the end, got %+v", p)
	}
	_, err := deliver(t.Context(), s.store, "till", once.Message{Handler: "sell", ID: "message", PublishedAt: resent}, "fifth", nil)
	if _, gap := errors.AsType[*countersign.RetentionGapError](err); !gap {
		t.Errorf("want a retention gap after pruning, got %v", err)
	}
}

func eraseAnswers(t T, h Harness) {
	s := newSession(t, h)
	eraser := s.store.backend.(once.Eraser)
	s.create("till", durable.EventHistory)
	send := func(id string, fails error) (string, error) {
		s.db.clock.pass(time.Minute)
		return deliver(t.Context(), s.store, "till", once.Message{Handler: "sell", ID: id, PublishedAt: s.db.clock.Now()}, "personal", fails)
	}
	for id, fails := range map[string]error{"answered": nil, "kept": nil, "refused": once.Refuse(errors.New("personal"))} {
		if _, err := send(id, fails); !once.AckSafe(err) {
			t.Fatalf("message %q: %v", id, err)
		}
	}
	if _, err := eraser.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "sell", ID: "kept"}); !errors.Is(err, countersign.ErrMalformed) {
		t.Errorf("want an erasure without an operator refused, got %v", err)
	}
	for _, id := range []string{"answered", "refused", "answered", "unknown"} {
		found, err := eraser.EraseAnswer(t.Context(), once.EraseAnswer{Handler: "sell", ID: id, Operator: "ada"})
		if found != (id != "unknown") || err != nil {
			t.Fatalf("erase %q: found %t, %v", id, found, err)
		}
	}
	if got, err := send("answered", nil); !errors.Is(err, once.ErrErased) || !once.AckSafe(err) {
		t.Errorf("want an erased answer, got %q, %v", got, err)
	}
	_, err := send("refused", nil)
	if refusal, ok := errors.AsType[*once.RefusedError](err); !ok || refusal.Reason != "" {
		t.Errorf("want a refusal without a reason, got %v", err)
	}
	if got, err := send("kept", nil); got != "personal" || err != nil {
		t.Errorf("want the other answer kept, got %q, %v", got, err)
	}
	if n := sales(t, s.store, "till"); n != 2 {
		t.Errorf("2 messages have left %d sales", n)
	}
	if !s.canTest(needActs) {
		return
	}
	if page, err := s.store.backend.(audit.Store).ListActs(t.Context(), audit.ListActs{}); len(page.Acts) != 2 || err != nil {
		t.Errorf("want an act for each of 2 erasures, got %+v, %v", page.Acts, err)
	}
}
