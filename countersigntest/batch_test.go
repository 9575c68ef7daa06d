package countersigntest_test

import (
	"context"
	"iter"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestFaultsAndChecksCoverBatches(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	bill := occurrence.Define[string]("bill", occurrence.JobOptions{})
	messages := []once.Message{{Handler: "meter", ID: "ann"}, {Handler: "meter", ID: "bob"}}
	handle := func(_ context.Context, tx *memory.Tx, batch iter.Seq2[context.Context, int]) error {
		for ctx, i := range batch {
			countersign.SetDataSubject(ctx, messages[i].ID)
			if _, err := bill.Record(ctx, tx, messages[i].ID, nil); err != nil {
				return err
			}
		}
		return nil
	}

	// A batch whose commit has failed is tried again in parts, which find the database available.
	test.FailCommits(countersigntest.Unavailable, countersigntest.Unavailable, countersigntest.LostReply)
	errs := once.DoAll(t.Context(), db, messages, handle)
	assert.ErrorIs(t, errs[0], countersign.ErrRetryable)
	assert.NoError(t, errs[1])
	countersigntest.NoAnswer(t, db, "meter", "ann")

	test.FailCommits(countersigntest.LostReply)
	assert.Equal(t, []error{nil, nil}, once.DoAll(t.Context(), db, messages, handle))
	countersigntest.Answer[struct{}](t, db, "meter", "ann")
	countersigntest.Jobs[string](t, db, "bill", 2)

	result, err := ops.EraseDataSubject(t.Context(), db, ops.Decision{Operator: "eve", Reason: "on request"}, "ann", nil)
	require.NoError(t, err)
	assert.Equal(t, 1, result.Erased.Answers)
	assert.Equal(t, 1, result.Erased.Jobs)
}
