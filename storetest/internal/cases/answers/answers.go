package answers

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

func keepResentAnswers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Create("till", durable.EventHistory)
	send := func(published time.Time, answer string) {
		t.Helper()
		m := once.Message{Handler: "sell", ID: "message", PublishedAt: published}
		if got, err := session.Deliver(t.Context(), s.Store, "till", m, answer, nil); got != "first" || err != nil {
			t.Fatalf("%+v: want the first answer, got %q, %v", m, got, err)
		}
	}
	policy := retention.Policy{Answers: 5 * sample.Day}
	original := s.DB.Clock.Now()
	send(original, "first")
	s.DB.Clock.Pass(3 * sample.Day)
	resent := s.DB.Clock.Now()
	send(resent, "second")
	send(original, "third") // a late delivery must not move the time back
	s.DB.Clock.Pass(3 * sample.Day)
	s.Prune(policy)
	send(resent, "fourth")

	s.DB.Clock.Pass(6 * sample.Day)
	if p := s.Prune(policy); p.Answers != 1 {
		t.Errorf("want the answer deleted in the end, got %+v", p)
	}
	_, err := session.Deliver(t.Context(), s.Store, "till", once.Message{Handler: "sell", ID: "message", PublishedAt: resent}, "fifth", nil)
	if _, gap := errors.AsType[*countersign.RetentionGapError](err); !gap {
		t.Errorf("want a retention gap after pruning, got %v", err)
	}
}

// keepIDs stores a record as ack.Once does for a message without a time.
func keepIDs(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	key := once.Key{Handler: "sell", ID: "undated", BodySum: [32]byte{1}, PublishedNow: true, KindSum: 7, KeepsID: true}
	deliver := func() (found *once.Record) {
		t.Helper()
		err := s.Store.Backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) (err error) {
			if found, err = tx.(once.Tx).LockMessage(ctx, key); found != nil || err != nil {
				return err
			}
			return tx.(once.Tx).RecordAnswer(ctx, once.Record{Key: key, Refused: true, Answer: []byte("personal")})
		})
		if err != nil {
			t.Fatalf("deliver: %v", err)
		}
		return found
	}
	deliver()
	for _, wanted := range []int{1, 0} {
		s.DB.Clock.Pass(2 * sample.Day)
		if p := s.Prune(retention.Policy{Answers: sample.Day}); p.Answers != wanted {
			t.Errorf("want %d answers deleted, got %+v", wanted, p)
		}
		r := deliver()
		if r == nil || len(r.Answer) > 0 || !r.Refused || r.BodySum != key.BodySum || r.KindSum != key.KindSum {
			t.Fatalf("want the record of %+v without its content, got %+v", key, r)
		}
	}
}

func eraseAnswers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	eraser := s.Store.Backend.(once.Eraser)
	s.Create("till", durable.EventHistory)
	send := func(id string, fails error) (string, error) {
		s.DB.Clock.Pass(time.Minute)
		return session.Deliver(t.Context(), s.Store, "till", once.Message{Handler: "sell", ID: id, PublishedAt: s.DB.Clock.Now()}, "personal", fails)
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
	if n := session.Sales(t, s.Store, "till"); n != 2 {
		t.Errorf("2 messages have left %d sales", n)
	}
	if !s.CanTest(suite.NeedActs) {
		return
	}
	if page, err := s.Store.Backend.(audit.Store).ListActs(t.Context(), audit.ListActs{}); len(page.Acts) != 2 || err != nil {
		t.Errorf("want an act for each of 2 erasures, got %+v, %v", page.Acts, err)
	}
}
