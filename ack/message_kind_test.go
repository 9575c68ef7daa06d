package ack_test

import (
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// orderOfKind returns a message that differs from the others of its order only in its kind.
func orderOfKind(kind string) ack.Message {
	m := datedOrder("k")
	m.ID, m.Kind = "of "+kind, kind
	return m
}

// forBothConsumers runs a test with ack.Once and with a gate. deliver returns how often the handler has run.
func forBothConsumers(t *testing.T, test func(s *replayShop, deliver func(...ack.Message) int)) {
	for name, start := range map[string]func(*replayShop, ack.Source) func(){
		"once": func(s *replayShop, source ack.Source) func() { return s.start(source, succeeds) },
		"gate": func(s *replayShop, source ack.Source) func() { return s.startGate(gateOfOrders(), source, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			inReplayShop(t, func(s *replayShop) {
				test(s, func(messages ...ack.Message) int {
					source := make(handFedSource)
					defer start(s, source)()
					for _, m := range messages {
						source <- m
						time.Sleep(time.Millisecond)
					}
					return len(s.takeRuns())
				})
			})
		})
	}
}

func TestSecondKindIsAConflict(t *testing.T) {
	forBothConsumers(t, func(s *replayShop, deliver func(...ack.Message) int) {
		assert.Equal(s, 1, deliver(orderOfKind("paid"), orderOfKind("cancelled"), orderOfKind("refunded")))
		assert.Zero(s, deliver(orderOfKind("paid"), orderOfKind("")))

		letters, err := ops.ReadDeadLetters(s.Context(), s.db, subjectOfLetter("k"))
		require.NoError(s, err)
		require.Len(s, letters, 2)
		assert.Contains(s, letters[0].Reason, "send it under a new key")
		s.assertRefused(ops.Replay, "k", "conflict")
		refused, err := s.db.ListRefusedDeliveries(s.Context(), ack.ListRefusedDeliveries{})
		require.NoError(s, err)
		require.Len(s, refused.Deliveries, 2)
		for _, d := range refused.Deliveries {
			assert.Equal(s, ack.Conflict, d.Refusal)
			assert.Zero(s, d.HandledAt)
		}
	})
}

func TestKindThatSaysNothingIsNoConflict(t *testing.T) {
	for name, change := range map[string]func(*ack.Message){
		"unknown":            func(m *ack.Message) { m.Kind = "" },
		"custom key":         func(m *ack.Message) { m.KeyIsCustom = true },
		"dead letter":        func(m *ack.Message) { m.WasDeadLetter = true },
		"x-death":            func(m *ack.Message) { m.Headers = ack.Headers{{Name: "x-death"}} },
		"Countersign-Reason": func(m *ack.Message) { m.Headers = ack.Headers{{Name: "countersign-reason"}} },
	} {
		for order, first := range map[string]int{"first": 0, "second": 1} {
			t.Run(name+" "+order, func(t *testing.T) {
				forBothConsumers(t, func(s *replayShop, deliver func(...ack.Message) int) {
					messages := []ack.Message{orderOfKind("paid"), orderOfKind("retry")}
					change(&messages[first])
					assert.Equal(s, 1, deliver(messages...))
					s.assertNoProblem()
				})
			})
		}
	}
}

func TestLetterOfAnotherKindNeverCountsAsHandled(t *testing.T) {
	for name, arrive := range map[string]func(s *replayShop){
		"after the answer": func(s *replayShop) { s.deliver(succeeds, orderOfKind("paid"), orderOfKind("cancelled")) },
		"before the answer": func(s *replayShop) {
			s.deliver(hasBug, orderOfKind("cancelled"))
			s.deliver(succeeds, orderOfKind("paid"))
		},
		"provisional": func(s *replayShop) {
			s.options.AttemptLimit = 0
			s.deliver(hasBug, orderOfKind("cancelled"))
			s.deliver(succeeds, orderOfKind("paid"))
		},
	} {
		t.Run(name, func(t *testing.T) {
			inReplayShop(t, func(s *replayShop) {
				arrive(s)
				s.assertRefused(ops.Replay, "k", "conflict")
				s.outliveKeep()
				s.assertRefused(ops.Replay, "k", "conflict")
			})
		})
	}
}

func TestLeftIDKnowsItsKind(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		s.deliver(succeeds, ack.Message{ID: "1", Key: "k", Kind: "paid"})
		s.outliveKeep()
		s.deliver(succeeds, ack.Message{ID: "2", Key: "k", Kind: "cancelled"})
		assert.Empty(s, s.takeRuns())
		s.assertRefused(ops.Replay, "k", "conflict")
	})
}
