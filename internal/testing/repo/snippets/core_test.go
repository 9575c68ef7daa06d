package snippets_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// One store gets the snippets of owners.md, projections.md, events.md and gates.md, in two months with retention between them.
func TestCorePagesWorkTogether(t *testing.T) {
	const month = 31 * 24 * time.Hour
	ctx := t.Context()
	test := sqlitetest.New(t)
	db := test.Open()
	for _, table := range []string{changesTable, salesTable, balancesTable} {
		_, err := db.DB().ExecContext(ctx, table)
		require.NoError(t, err)
	}
	newOrderLog(t, db)
	orders := newOrderHost(db)
	provider := &fakeProvider{}
	var mu sync.Mutex
	var published, mails []string
	note := func(list *[]string, text string) error {
		mu.Lock()
		defer mu.Unlock()
		*list = append(*list, text)
		return nil
	}

	// runService runs all runners of the pages until nothing waits any more.
	runService := func() {
		service := app.New(db, app.Options{Scope: europe.Scope(), Keep: month, Publisher: relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
			return note(&published, fmt.Sprintf("%s %s", p.Effect.Kind, p.Effect.Payload.Bytes))
		})})
		addSalesProjection(service, db)
		addSummaryProjection(service, db)
		_, err := addBalancesObserver(service, db)
		require.NoError(t, err)
		handleInvoices(service, db, func(string) int { return 100 }, func(_ context.Context, _ string, invoice []byte) error {
			return note(&mails, string(invoice))
		})
		require.NoError(t, addPaymentGate(service, db, newJobSource(db), provider))
		require.NoError(t, service.Run(newContextUntil(t, func(ctx context.Context) error { return awaitRest(ctx, db) })))
	}
	enqueue := func(id string) {
		require.NoError(t, enqueueInvoice(ctx, db, Order{ID: id, Item: "book"}))
		_, err := chargeOrder.Record(ctx, db, Invoice{Order: id, Cents: 100}, nil)
		require.NoError(t, err)
	}

	first := newCommandMessage("message-1", test.Now(), Add{ChangeID: "a", Item: "book"})
	assert.Equal(t, "ack", deliverCommand(ctx, orders, first))
	require.NoError(t, changeOrderWithRows(ctx, db, newCommandMessage("message-2", test.Now(), Remove{ChangeID: "b", Item: "book"}, Add{ChangeID: "c", Item: "pen"})))
	enqueue("order-1")
	runService()

	test.Advance(2 * month)
	pruned, err := retention.PruneAll(ctx, db, retention.Policy{Answers: month, Inbox: month, Jobs: month, Effects: month}, nil)
	require.NoError(t, err)
	assert.Equal(t, 3, pruned.Inbox)

	assert.Equal(t, "reject", deliverCommand(ctx, orders, first), "nobody knows any more whether it was handled")
	assert.Equal(t, "ack", deliverCommand(ctx, orders, newCommandMessage("message-3", test.Now(), Add{ChangeID: "d", Item: "book"})))
	require.NoError(t, changeOrderWithRows(ctx, db, newCommandMessage("message-4", test.Now(), Pay{Cents: 2249})))
	enqueue("order-2")
	runService()

	order, position, err := orders.State(ctx, "order-42")
	require.NoError(t, err)
	assert.Equal(t, OrderState{Items: []string{"pen", "book"}, IsPaid: true}, order)
	assert.EqualValues(t, 5, position)
	assert.Equal(t, []string{
		`stock.reserve {"ChangeID":"a","Item":"book"}`, `stock.release {"ChangeID":"b","Item":"book"}`,
		`stock.reserve {"ChangeID":"c","Item":"pen"}`, `stock.reserve {"ChangeID":"d","Item":"book"}`,
	}, published)
	assert.Equal(t, 3, queryNumber(t, db.DB(), "SELECT count(*) FROM changes"))
	assert.Equal(t, 2249, queryNumber(t, db.DB(), "SELECT sum(cents) FROM sales"))
	assert.Equal(t, 2, queryNumber(t, db.DB(), "SELECT sum(amount) FROM balances"))
	summary, err := projection.Read(ctx, db, "summary", "order-42")
	require.NoError(t, err)
	assert.Equal(t, []proof.Entry{{EntityID: "item/book"}, {EntityID: "item/pen"}, {EntityID: "paid", Value: "2249"}}, summary.Entries)
	assert.Len(t, mails, 2)
	countersigntest.Events[Invoice](t, db, eventlog.Log(europe), "invoice-created", 2)
	assert.Len(t, provider.keys, 2)

	violations, err := storeadmin.Verify(ctx, db.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, violations)
}

// awaitRest returns when the three observers exist, and no job, outbox message, event or record waits.
func awaitRest(ctx context.Context, db *sqlite.Store) error {
	for ; ; time.Sleep(10 * time.Millisecond) {
		observers, err := db.ListObservers(ctx)
		if err != nil {
			return err
		}
		backlogs, err := ops.Status(ctx, db)
		if err != nil {
			return err
		}
		tail, err := eventlog.NewClient(db, eventlog.Log(europe)).Tail(ctx, eventlog.Filter{})
		if err != nil {
			return err
		}
		isBusy := slices.ContainsFunc(backlogs, func(b ops.Backlog) bool { return b.Waiting+b.Running > 0 })
		if len(observers) == 3 && !isBusy { // the last job can have appended an event during the status
			return eventlog.WaitObserved(ctx, db, eventlog.ObserverKey{Sequence: eventlog.Log(europe), Name: "balances"}, tail.Next-1)
		}
	}
}
