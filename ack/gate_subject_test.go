package ack_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// deliverForAda runs a new gate for one delivery. Its handler names Ada as the data subject, and ends with failure.
func (s *replayShop) deliverForAda(c ack.Contract, m ack.Message, failure error) {
	gate, err := ack.NewGate(s.db, c, s.options)
	require.NoError(s, err)
	source := make(handFedSource, 1)
	source <- m
	ctx, cancel := context.WithTimeout(s.Context(), 10*time.Millisecond)
	defer cancel()
	require.ErrorIs(s, gate.Run(ctx, source, func(ctx context.Context, _ *ack.Attempt) (ack.Evidence, error) {
		countersign.SetDataSubject(ctx, "ada")
		return ack.Evidence{ID: "charge"}, failure
	}), context.DeadlineExceeded)
}

func (s *replayShop) eraseAda() ops.DataSubjectRecords {
	outcome, err := ops.EraseDataSubject(s.Context(), s.db, ops.Decision{Operator: "ann", Reason: "asked"}, "ada", nil)
	require.NoError(s, err)
	require.True(s, outcome.IsComplete)
	return outcome.Erased
}

func TestLocalCommitOfALaterDeliveryHasTheDataSubject(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		c := gateOfOrders()
		c.CommitLocally = func(context.Context, ack.Record) (string, error) { return "", errors.New("down") }
		m := datedOrder("k")
		s.deliverForAda(c, m, nil)
		c.CommitLocally = func(ctx context.Context, _ ack.Record) (string, error) {
			return "order", relay.Send(ctx, s.db, relay.Message{Kind: "receipt"})
		}
		s.deliverForAda(c, m, nil)
		require.Equal(s, ack.Acknowledged, s.record("k").State)
		assert.Equal(s, 1, s.eraseAda().OutboxMessages)
	})
}

func TestLetterThatAGateStoresAfterAnErasureHasTheDataSubject(t *testing.T) {
	inReplayShop(t, func(s *replayShop) {
		m := datedOrder("k")
		s.deliverForAda(gateOfOrders(), m, errBankClosed)
		assert.Equal(s, ops.DataSubjectRecords{DeadLetters: 1, Errors: 1}, s.eraseAda())
		assert.Zero(s, s.eraseAda())

		s.deliverForAda(gateOfOrders(), m, errBankClosed)
		assert.Equal(s, ops.DataSubjectRecords{DeadLetters: 1}, s.eraseAda())

		m.ID = "another"
		m.Payload = []byte("of somebody else")
		s.deliverForAda(gateOfOrders(), m, errBankClosed)
		require.Equal(s, 1, s.record("k").Conflicts)
		assert.Zero(s, s.eraseAda(), "a conflict is another message")
	})
}
