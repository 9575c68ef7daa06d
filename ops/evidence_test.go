package ops_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// detailsOf returns the details of a record's own entries, by what has happened.
func detailsOf(story ops.Story, s countersign.Subject) map[string]string {
	details := map[string]string{}
	for _, e := range story.Entries {
		if e.Subject == s {
			details[e.What] = e.Detail
		}
	}
	return details
}

// The evidence keeps the version under which it was produced, although the next version commits it.
func TestStoryOfADeliveryHasItsEvidenceAndItsLocalCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "charge", "order-42", 1))
		runFor := func(d time.Duration, version uint32, commitErr error) {
			gate, err := ack.NewGate(db, ack.Contract{
				Version: version, OperationScope: "pay", Effect: ack.ExternalWithoutLookup, Confirms: true,
				RequiredEffect: "a charge", EvidenceSource: "the bank", Reviewer: "ann",
				Retry:         ack.RetryPolicy{AttemptLimit: 3, First: time.Minute},
				Retention:     ack.Retention{Redelivery: time.Hour},
				CommitLocally: func(context.Context, ack.Record) (string, error) { return "orders/42", commitErr },
			}, ack.Options{})
			require.NoError(t, err)
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			err = gate.Run(ctx, ack.Jobs(db, countersign.DefaultScope(), "charge"), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
				return ack.Evidence{ID: "ch_1"}, nil
			})
			require.ErrorIs(t, err, context.DeadlineExceeded)
		}

		runFor(time.Second, 7, errors.New("the orders are away"))
		page, err := db.ListEvidence(t.Context(), ack.ListEvidence{})
		require.NoError(t, err)
		require.Len(t, page.Records, 1)
		s := countersign.NewSubject(countersign.DeliverySubject, page.Records[0].Key)
		details := detailsOf(show(t, db, s), s)
		assert.Equal(t, "ch_1, under version 7 of the contract; the local state has not committed it yet", details["evidenced"])
		assert.NotContains(t, details, "committed")

		runFor(3*time.Minute, 8, nil)
		r, err := db.GetEvidence(t.Context(), page.Records[0].Key)
		require.NoError(t, err)
		assert.True(t, r.CommittedAt.After(r.EvidencedAt))
		details = detailsOf(show(t, db, s), s)
		assert.Equal(t, "ch_1, under version 7 of the contract", details["evidenced"])
		assert.Equal(t, "the local state has committed the evidence as orders/42", details["committed"])
		assert.Equal(t, "the broker has confirmed it for delivery "+r.Delivery, details["acknowledged"])
	})
}

func TestDeadLetterIsNoEvidenceOfAnEffect(t *testing.T) {
	p := newPayment(t)
	p.records(ack.Step{Event: ack.GiveUp, Value: "declined"}, ack.Step{Event: ack.DeadLettered, Value: "letter-1"})
	details := detailsOf(show(t, p.db, p.delivery), p.delivery)
	assert.Equal(t, "letter-1, under an unknown version of the contract", details["dead letter evidenced"])
	assert.NotContains(t, details, "evidenced")
}
