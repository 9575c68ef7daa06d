package snippets_test

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestJobsListAndCount(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	worker := newWorker(db)
	SendInvoice.Handle(worker, func(context.Context, Invoice, occurrence.Claimed) error {
		return occurrence.Never(errors.New("no address"))
	})
	_, err := SendInvoice.RecordAll(ctx, db, []Invoice{{Order: "order-41"}, {Order: "order-42"}}, nil)
	require.NoError(t, err)
	_, err = Remind.Record(ctx, db, Order{}, nil)
	require.NoError(t, err)
	countersigntest.Work(t, worker)
	cursor := ""

	filter := ops.Filter{Name: SendInvoice.Trigger(), State: occurrence.Quarantined, Limit: 50, After: cursor}
	page, err := ops.List(ctx, db, filter) // page.Items, and page.Next as the next cursor
	require.NoError(t, err)
	counts, err := ops.Count(ctx, db, filter) // of each state, such as "waiting", "running" and "quarantined"
	require.NoError(t, err)

	assert.Contains(t, counts, ops.StateCount{State: "quarantined", Count: 2})
	assert.Contains(t, counts, ops.StateCount{State: "waiting"})
	assert.Contains(t, counts, ops.StateCount{State: "running"})
	require.Len(t, page.Items, 2)
	job, err := SendInvoice.Ref(page.Items[0].OwnID).Read(ctx, db)
	require.NoError(t, err)
	assert.Contains(t, []string{"order-41", "order-42"}, job.Payload.Order)
}
