package snippets_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestOperatingRetriesAStuckJob(t *testing.T) {
	ctx := t.Context()
	db := memory.New()
	require.NoError(t, occurrence.RecordFollowUp(ctx, db, "send-invoice", "order-42", 1999))
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.Handle(worker, "send-invoice", func(context.Context, int, occurrence.Claimed) error {
		return occurrence.Never(errors.New("no mail server"))
	})
	_, err := worker.RunDue(ctx)
	require.NoError(t, err)

	page, err := ops.List(ctx, db, ops.Filter{})
	require.NoError(t, err)
	require.Len(t, page.Items, 1)
	item, err := ops.Do(ctx, db, ops.Decision{
		Action: ops.Retry, Subject: page.Items[0].Subject, Operator: "ann", Reason: "the mail server is back",
	})
	require.NoError(t, err)
	assert.Equal(t, "waiting", item.State)
}
