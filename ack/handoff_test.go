package ack_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestHandoffIsAcknowledgedAfterCommitLocally(t *testing.T) {
	db := memory.New()
	c := outbox(ack.Finding{})
	c.HandoffIsComplete = true
	c.AcknowledgeOnHandoff = true
	failure := errors.New("down")
	c.CommitLocally = func(context.Context, ack.Record) (string, error) { return "row", failure }
	assert.Equal(t, "nack", deliverOnce(t, db, c, ack.Atomic(db, handOver)))
	failure = nil
	assert.Equal(t, "ack", deliverOnce(t, db, c, loseAnswer))
	assert.Equal(t, "row", recordOfA(t, db).Reference)
}

func TestHandoffOfAMissingEffectIsLeftToAnOperator(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		c := outbox(ack.Finding{})
		c.Lookup = ack.LookUpEffect(db)
		deliverOnce(t, db, c, ack.Atomic(db, func(context.Context, *memory.Tx, *ack.Attempt) (ack.Evidence, error) {
			return ack.Evidence{Handoff: ack.EffectID("order", "mail")}, nil
		}))
		r, err := ack.Resolve(t.Context(), db, ack.Resolution{Record: recordOfA(t, db), Operator: "ann", Absent: true})
		require.NoError(t, err)
		assert.Equal(t, ack.TerminalFailure, r.State, "another attempt would commit the rows again")
	})
}

func TestLookUpEffectFindsTheReceiptOfItsEffect(t *testing.T) {
	db := memory.New()
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1}
	_, err := db.CommitOwner(t.Context(), durable.Commit{
		Owner: "order", Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload),
		Effects: []durable.Intent{{ID: "a", Payload: payload}, {ID: "b", Payload: payload}},
	})
	require.NoError(t, err)
	_, err = db.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "order", Receipt: durable.TerminalReceipt{ID: "b", EffectID: "a", Outcome: durable.Applied, Payload: payload}})
	require.NoError(t, err)
	for _, owners := range []durable.Store{db, struct{ durable.Store }{db}} {
		lookUp := ack.LookUpEffect(owners)
		for effect, want := range map[string]ack.Finding{"a": {Evidence: ack.EffectID("order", "a")}, "b": {}} {
			found, err := lookUp(t.Context(), ack.Record{Handoff: ack.EffectID("order", effect)})
			require.NoError(t, err)
			assert.Equal(t, want, found, effect)
		}
		_, err = lookUp(t.Context(), ack.Record{Handoff: ack.EffectID("order", "c")})
		require.ErrorIs(t, err, countersign.ErrRefused)
	}
}

// unansweredCommits commits transactions, and loses the answer.
type unansweredCommits struct{ *memory.Store }

func (s unansweredCommits) InTx(ctx context.Context, body func(ctx context.Context, tx *memory.Tx) error) error {
	if err := s.Store.InTx(ctx, body); err != nil {
		return err
	}
	return &durable.UnknownOutcomeError{Op: durable.OpTransaction, Err: errors.New("connection lost")}
}

func TestHandlerHidesAnUnknownOutcome(t *testing.T) {
	db := memory.New()
	c := outbox(ack.Finding{Evidence: "mail"})
	assert.Equal(t, "nack", deliverOnce(t, db, c, func(ctx context.Context, a *ack.Attempt) (ack.Evidence, error) {
		_, _ = ack.Atomic(unansweredCommits{db}, handOver)(ctx, a)
		return ack.Evidence{}, errors.New("the order was not placed")
	}))
	assert.Equal(t, "ack", deliverOnce(t, db, c, loseAnswer))
}
