package ack_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func answerWith(failure error) ack.Handler {
	return func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{}, failure }
}

func TestOnlyAnExhaustedRecordWithoutDoubtIsReopened(t *testing.T) {
	down := ack.NotReached(errors.New("connection refused"))
	for name, c := range map[string]struct {
		failures  []error
		canReopen bool
	}{
		"exhausted":         {[]error{down, down, down}, true},
		"attempts are left": {[]error{down}, false},
		"refused for good":  {[]error{down, ack.Never(errors.New("declined"))}, false},
		"refused at last":   {[]error{down, down, ack.Never(errors.New("declined"))}, false},
		"in doubt":          {[]error{errors.New("timeout"), down, down}, false},
	} {
		t.Run(name, func(t *testing.T) {
			db := memory.New()
			for _, failure := range c.failures {
				deliverOnce(t, db, payments(), answerWith(failure))
			}
			subject := countersign.NewSubject(countersign.DeliverySubject, "shop/payments:a")

			_, err := ops.Do(t.Context(), db, ops.Decision{Action: ops.Retry, Subject: subject, Operator: "ann", Reason: "the bank is back"})

			if !c.canReopen {
				require.ErrorIs(t, err, countersign.ErrRefused)
				return
			}
			require.NoError(t, err)
			charge := func(context.Context, *ack.Attempt) (ack.Evidence, error) { return ack.Evidence{ID: "charge"}, nil }
			assert.Equal(t, "ack", deliverOnce(t, db, payments(), charge))
			letters, err := ops.List(t.Context(), db, ops.Filter{Kind: countersign.DeliverySubject, State: "dead_letter"})
			require.NoError(t, err)
			assert.Empty(t, letters.Items)
		})
	}
}
