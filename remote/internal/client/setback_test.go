package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

func TestOperatorsSeeWhyAConsumerHasGivenAJobBack(t *testing.T) {
	contract := ack.Contract{
		Version: 1, OperationScope: "shop/payments", RequiredEffect: "one charge", EvidenceSource: "the bank", Confirms: true,
		Effect: ack.ExternalWithoutLookup, Reviewer: "ann",
		Retry:     ack.RetryPolicy{AttemptLimit: 10},
		Retention: ack.Retention{Redelivery: time.Hour, Evidence: 2 * time.Hour},
	}
	for name, c := range map[string]struct {
		failure    error
		wait, text string
	}{
		"failure": {ack.NotDone(ack.Safe(errors.New("the bank is closed \xff"))), "retrying", "the bank is closed"},
		"doubt":   {errors.New("timeout"), "in_doubt", ""},
	} {
		t.Run(name, func(t *testing.T) {
			inWorlds(t, func(t *testing.T, w *world) {
				_, err := invoice.Record(t.Context(), w.db, 1, nil)
				require.NoError(t, err)
				gate, err := ack.NewGate(memory.New(), contract, ack.Options{Logger: quiet})
				require.NoError(t, err)
				ctx, stop := context.WithTimeout(t.Context(), 3500*time.Millisecond)
				defer stop()
				err = gate.Run(ctx, ack.Jobs(w.client, countersign.Scope{}), func(context.Context, *ack.Attempt) (ack.Evidence, error) {
					return ack.Evidence{}, c.failure
				})
				require.ErrorIs(t, err, context.DeadlineExceeded)

				page, err := ops.List(t.Context(), w.db, ops.Filter{State: occurrence.Waiting})
				require.NoError(t, err)
				require.Len(t, page.Items, 1)
				assert.Equal(t, c.wait, page.Items[0].Wait)
				assert.Contains(t, page.Items[0].Error, c.text)
				assert.Zero(t, page.Items[0].Attempts, "the consumer counts them")
			})
		})
	}
}
