package answers

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// A singleDelivery is a source with one delivery, and that delivery.
type singleDelivery struct {
	message  ack.Message
	received bool
	outcome  string
}

func (*singleDelivery) Confirms() bool               { return true }
func (*singleDelivery) Extend(context.Context) error { return nil }
func (d *singleDelivery) Message() ack.Message       { return d.message }

func (d *singleDelivery) Receive(context.Context) (ack.Delivery, error) {
	if d.received {
		return nil, countersign.ErrClosed
	}
	d.received = true
	return d, nil
}

func (d *singleDelivery) Ack(context.Context) (bool, error) {
	d.outcome = "acknowledged"
	return true, nil
}

func (d *singleDelivery) Nack(context.Context, string, time.Duration) error {
	d.outcome = "given back"
	return nil
}

func (d *singleDelivery) Reject(context.Context, string) error {
	d.outcome = "rejected"
	return nil
}

// A sourceConsumer handles the messages of a source, and calls handled for each run of its handler.
type sourceConsumer func(s *session.Session, source ack.Source, handled func(key string)) error

// expect delivers a message. It must end with the outcome, after runs of the handler with these keys.
func (consume sourceConsumer) expect(s *session.Session, m ack.Message, outcome string, keys ...string) {
	s.Helper()
	d := &singleDelivery{message: m}
	var got []string
	err := consume(s, d, func(key string) { got = append(got, key) })
	got = slices.Compact(got) // a transaction can be repeated
	if !errors.Is(err, countersign.ErrClosed) || d.outcome != outcome || !slices.Equal(got, keys) {
		s.Fatalf("message %+v: want it %s after runs for %q, it was %s after %q: %v", m, outcome, keys, d.outcome, got, err)
	}
}

const sourceHorizon = 5 * sample.Day

// canRunOnce reports whether the backend keeps dead letters, without which [ack.Once] refuses it.
func canRunOnce(s *session.Session) bool {
	s.Helper()
	keepsLetters := s.LetterKeeper() == ack.KeptByStore
	if !keepsLetters {
		s.Logf("not run; ack.Once needs package engine behind the backend")
	}
	return keepsLetters
}

func consumeOnce(s *session.Session, source ack.Source, handled func(key string)) error {
	return ack.Once(s.Context(), source, session.GuardDatabase(s, session.DatabaseOf(s.Store)), "sell", func(_ context.Context, _ session.OnceTx, m ack.Message) (bool, error) {
		handled(m.Key)
		return true, nil
	}, ack.Options{Logger: slog.New(slog.DiscardHandler), KeepRefusals: sourceHorizon})
}

func consumeWithGate(s *session.Session, source ack.Source, handled func(key string)) error {
	gate, err := ack.NewGate(session.GuardLedger(s, s.Store.EvidenceLedger), ack.Contract{
		Version: 1, OperationScope: "sell", RequiredEffect: "the case counts it", EvidenceSource: "the case",
		Effect: ack.ExternalWithoutLookup, Reviewer: "nobody", Confirms: true,
		Retry: ack.RetryPolicy{AttemptLimit: 1}, Retention: ack.Retention{Redelivery: sample.Day, Evidence: sourceHorizon},
	}, ack.Options{})
	if err != nil {
		return err
	}
	return gate.Run(s.Context(), source, func(_ context.Context, a *ack.Attempt) (ack.Evidence, error) {
		handled(a.Key)
		return ack.Evidence{ID: "sale"}, nil
	})
}

func reusePositionWithOnce(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	if !canRunOnce(s) {
		return
	}
	reusePosition(t, s, consumeOnce)
}

func reusePositionWithGate(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	reusePosition(t, s, consumeWithGate)
}

// reusePosition delivers the first messages of three streams that had the same name one after another.
func reusePosition(t suite.T, s *session.Session, consume sourceConsumer) {
	publish := func(payload string) ack.Message {
		at := s.DB.Clock.Now().Add(time.Nanosecond) // finer than stored times
		s.DB.Clock.Pass(sample.Day)
		return ack.Message{
			ID: "orders/1", Key: "orders/1", IDIsPosition: true, Payload: []byte(payload), PublishedAt: at,
			Keeper: s.LetterKeeper(),
		}
	}
	messages := []ack.Message{publish("book")}
	consume.expect(s, messages[0], "acknowledged", "orders/1")
	for _, payload := range []string{"book", "pen"} {
		m := publish(payload)
		consume.expect(s, m, "acknowledged", fmt.Sprint("orders/1@", m.PublishedAt.UnixMicro()))
		messages = append(messages, m)
	}
	for _, m := range messages {
		consume.expect(s, m, "acknowledged")
	}

	// Somebody sends two of them again, with their keys as ids.
	resent := publish("book")
	resent.ID = "orders/2"
	consume.expect(s, resent, "acknowledged")
	consume.expect(s, messages[0], "acknowledged")
	s.DB.Clock.Pass(3 * sample.Day)
	resent = publish("pen")
	resent.Key = fmt.Sprint("orders/1@", messages[2].PublishedAt.UnixMicro())
	consume.expect(s, resent, "acknowledged")

	// Only the record of the third message is left.
	s.DB.Clock.Pass(2 * sample.Day)
	if p := s.Prune(retention.Policy{Answers: sourceHorizon}); p.Answers+p.Evidence != 2 {
		t.Fatalf("want two records deleted, got %+v", p)
	}
	consume.expect(s, messages[2], "acknowledged")
	consume.expect(s, messages[1], "rejected")
	consume.expect(s, publish("ink"), "acknowledged", "orders/1")
	consume.expect(s, messages[0], "rejected")
}

func listRejectedMessages(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	if !canRunOnce(s) {
		return
	}
	consume := sourceConsumer(consumeOnce)
	expectListed := func(want ...string) {
		t.Helper()
		page, err := s.Store.Backend.(ack.Operations).ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{})
		var got []string
		for _, d := range page.Deliveries {
			got = append(got, fmt.Sprintf("%s %s %s", d.Key, d.Delivery, d.Refusal))
		}
		if !slices.Equal(got, want) || err != nil {
			t.Fatalf("want the refused deliveries %q, got %q, %v", want, got, err)
		}
	}
	first := ack.Message{ID: "1", Key: "a", PublishedAt: s.DB.Clock.Now()}
	consume.expect(s, first, "acknowledged", "a")
	consume.expect(s, ack.Message{ID: "2", Key: "a", Payload: []byte("other")}, "rejected")
	consume.expect(s, ack.Message{ID: "3"}, "rejected")
	expectListed("sell:?3 3 malformed", "sell:a 2 conflict")

	s.DB.Clock.Pass(sourceHorizon + sample.Day)
	s.Prune(retention.Policy{Answers: sourceHorizon})
	consume.expect(s, first, "rejected")
	expectListed("sell:a 1 retention_gap")
}
