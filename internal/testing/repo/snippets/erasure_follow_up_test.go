package snippets_test

import (
	"context"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestErasureFindsTheJobsOfReadersThatNameTheSubject(t *testing.T) {
	ctx := t.Context()
	db := openShop(t)
	followUp := occurrence.Define[string]("follow-up", occurrence.JobOptions{})
	enqueueTwice := func(ctx context.Context, tx *sqlite.Tx, subject string) error {
		if _, err := followUp.Record(ctx, tx, "survives", nil); err != nil {
			return err
		}
		countersign.SetDataSubject(ctx, subject)
		_, err := followUp.Record(ctx, tx, "is erased", nil)
		return err
	}

	event := newOrderPlaced()
	event.Subject = "customer-7"
	_, err := newOrderLog(t, db).Append(ctx, event)
	require.NoError(t, err)
	observer, err := eventlog.NewTxObserver(db, func(ctx context.Context, tx *sqlite.Tx, d eventlog.Delivery) error {
		return enqueueTwice(ctx, tx, d.Subject)
	}, eventlog.ObserverOptions{Name: "mail", Sequence: eventlog.Log(europe)})
	require.NoError(t, err)
	require.NoError(t, observer.CatchUp(ctx))

	_, err = newOrderHost(db).Handle(ctx, durable.Grant{Owner: "order-42"}, durable.Inbox{ID: "1", PublishedNow: true}, Pay{Cents: 500})
	require.NoError(t, err)
	sales := projection.NewTx(db, "sales", func(ctx context.Context, tx *sqlite.Tx, _ string, _ []durable.Record) error {
		return enqueueTwice(ctx, tx, "customer-7")
	}, projection.Options{IDPrefix: orderMachine.IDPrefix})
	require.NoError(t, sales.CatchUp(ctx))

	outcome, err := ops.EraseDataSubject(ctx, db, ops.Decision{Operator: "ann", Reason: "asked"}, "customer-7", nil)
	require.NoError(t, err)
	assert.Equal(t, 2, outcome.Erased.Jobs)
	left, err := ops.List(ctx, db, ops.Filter{State: occurrence.Waiting})
	require.NoError(t, err)
	assert.Len(t, left.Items, 2)
}
