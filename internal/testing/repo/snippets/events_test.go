package snippets_test

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var europe = countersign.Namespace{EventStore: "shop", Name: "europe"}

func newOrderPlaced() eventlog.Event {
	return eventlog.Event{Type: "order-placed", Source: "order-42", Content: []byte(`{"item":"book"}`)}
}

// newOrderLog registers the event types of the guide, and returns a client of the log.
func newOrderLog(t *testing.T, db store.Backend) *eventlog.Client {
	t.Helper()
	var types []eventlog.EventType
	for _, id := range []string{
		"order-placed", "invoice-created", "registered", "renamed", "account-closed", "opened", "checked-out",
	} {
		types = append(types, eventlog.EventType{ID: id, Schema: []byte("true")})
	}
	_, err := db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
	require.NoError(t, err)
	return eventlog.NewClient(db, eventlog.Log(europe))
}

func TestEventsProgram(t *testing.T) {
	t.Chdir(t.TempDir())
	main()
	db, err := sqlite.Open(t.Context(), "shop.db", nil)
	require.NoError(t, err)
	defer db.Close()
	countersigntest.Events[any](t, db, eventlog.Log(europe), "order-placed", 1)
}

func TestEventsBatch(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	orders := newOrderLog(t, db)

	res, err := orders.AppendMany(ctx, []eventlog.Event{
		{Type: "order-placed", Source: "order-42", Content: []byte(`{"item":"book"}`)},
		{Type: "order-placed", Source: "order-43", Content: []byte(`{"item":"pen"}`)},
	})
	require.NoError(t, err)
	assert.EqualValues(t, 0, res.First)
	assert.EqualValues(t, 1, res.Last)
}

func TestEventsUnknownOutcome(t *testing.T) {
	ctx := t.Context()
	test := countersigntest.Memory(t)
	db := test.Open()
	orders := newOrderLog(t, db)
	event := newOrderPlaced()
	event.CorrelationID = "request-7"
	test.FailCommits(countersigntest.LostReply)

	appendOrFind := func() error {
		_, err := orders.Append(ctx, event)
		if unknown, ok := errors.AsType[*eventlog.UnknownOutcomeError](err); ok {
			for e, err := range eventlog.Events(ctx, db, eventlog.ReadEvents{Sequence: unknown.Sequence, From: unknown.From}) {
				if err != nil {
					return err
				}
				if e.CorrelationID == event.CorrelationID {
					return nil // it was appended
				}
			}
		}
		return err
	}
	require.NoError(t, appendOrFind())
	countersigntest.Events[any](t, db, eventlog.Log(europe), "order-placed", 1)
}

func TestEventsConstraints(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	orders := newOrderLog(t, db)

	_, err := db.RegisterConstraints(ctx, eventlog.RegisterConstraints{EventStore: "shop", Constraints: []eventlog.Constraint{
		{
			Name: "user name", Kind: eventlog.UniqueValue, IgnoreCase: true,
			Covers: []eventlog.Covered{
				{Type: "registered", Properties: []string{"name"}},
				{Type: "renamed", Properties: []string{"/new/name"}}, // a JSON pointer
			},
			RemovedBy: []string{"account-closed"},
		},
		{Name: "one basket", Kind: eventlog.UniqueEventType, Covers: []eventlog.Covered{{Type: "opened"}}, RemovedBy: []string{"checked-out"}},
	}})
	require.NoError(t, err)

	_, err = orders.Append(ctx, eventlog.Event{Type: "registered", Source: "user-1", Content: []byte(`{"name":"Ann"}`)})
	require.NoError(t, err)
	_, err = orders.Append(ctx, eventlog.Event{Type: "renamed", Source: "user-2", Content: []byte(`{"new":{"name":"ANN"}}`)})
	var refused *eventlog.ViolationsError
	require.ErrorAs(t, err, &refused)
	assert.Equal(t, "user name", refused.Violations[0].Constraint)
}

func TestEventsScope(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	orders := newOrderLog(t, db)
	event := newOrderPlaced()

	mine := eventlog.Filter{Source: "order-42"}
	tail, err := orders.Tail(ctx, mine)
	require.NoError(t, err)
	// read the order's events, and decide
	_, err = orders.Append(ctx, event, eventlog.Scope{Source: "order-42", Expected: tail.Expected()})
	require.NoError(t, err)

	_, err = orders.Append(ctx, event, eventlog.Scope{Source: "order-42", Expected: tail.Expected()})
	assert.ErrorIs(t, err, countersign.ErrConflict)
}

func TestEventsReading(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	orders := newOrderLog(t, db)
	ctx, stop := newRunContext(t)
	urgent := newOrderPlaced()
	urgent.Tags = []eventlog.Tag{{Value: "urgent"}}
	_, err := orders.AppendMany(ctx, []eventlog.Event{newOrderPlaced(), urgent})
	require.NoError(t, err)
	var shown []uint64
	show := func(e eventlog.Recorded, err error) {
		if ctx.Err() != nil {
			return
		}
		require.NoError(t, err)
		shown = append(shown, e.Number)
		if len(shown) == 2 {
			stop()
		}
	}

	anyOfTheTags := eventlog.Filter{Tags: []eventlog.Tag{{Value: "urgent"}, {Name: "region", Value: "eu"}}}
	for e, err := range orders.Events(ctx, 0, anyOfTheTags) {
		show(e, err)
	}

	tail, err := orders.Tail(ctx, eventlog.Filter{})
	require.NoError(t, err)
	_, err = orders.Append(ctx, newOrderPlaced())
	require.NoError(t, err)
	for e, err := range orders.Follow(ctx, tail.Next, eventlog.Filter{Source: "order-42"}) { // new events, as they come
		show(e, err)
	}
	assert.Equal(t, []uint64{1, 2}, shown)
}

func TestEventsObserver(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	ns := europe
	ctx, stop := newRunContext(t)
	_, err := newOrderLog(t, db).Append(ctx, newOrderPlaced())
	require.NoError(t, err)
	var updated string
	updateSearchIndex := func(_ context.Context, source string, number uint64) error {
		updated = fmt.Sprint(source, " at ", number)
		stop()
		return nil
	}
	service := app.New(db, app.Options{})

	search, err := eventlog.NewObserver(db, func(ctx context.Context, d eventlog.Delivery) error {
		return updateSearchIndex(ctx, d.Source, d.Number)
	}, eventlog.ObserverOptions{Name: "search", Sequence: eventlog.Log(ns)})
	require.NoError(t, err)
	service.Follow(search)
	require.NoError(t, service.Run(ctx))
	assert.Equal(t, "order-42 at 0", updated)
}

const balancesTable = "CREATE TABLE balances (source TEXT PRIMARY KEY, amount INTEGER)"

func addBalancesObserver(service *app.Service, db eventlog.TxLog[*sqlite.Tx]) (*eventlog.Observer, error) {
	ns := europe
	balances, err := eventlog.NewTxObserver(db, func(ctx context.Context, tx *sqlite.Tx, d eventlog.Delivery) error {
		_, err := tx.SQL.ExecContext(ctx, "INSERT INTO balances VALUES (?, 1) ON CONFLICT (source) DO UPDATE SET amount = balances.amount + 1", d.Source)
		return err
	}, eventlog.ObserverOptions{Name: "balances", Sequence: eventlog.Log(ns)})
	if err != nil {
		return nil, err
	}
	service.Follow(balances)
	return balances, nil
}

func TestEventsTxObserver(t *testing.T) {
	db := openShop(t, balancesTable)
	ns := europe
	orders := newOrderLog(t, db)
	event := newOrderPlaced()
	ctx := newContextUntil(t, func(ctx context.Context) error {
		res, err := orders.Append(ctx, event)
		if err != nil {
			return err
		}
		err = eventlog.WaitObserved(ctx, db, eventlog.ObserverKey{Sequence: eventlog.Log(ns), Name: "balances"}, res.Last)
		// if err is nil, the balances include the event
		return err
	})
	service := app.New(db, app.Options{})
	_, err := addBalancesObserver(service, db)
	require.NoError(t, err)
	require.NoError(t, service.Run(ctx))
	assert.Equal(t, 1, queryNumber(t, db.DB(), "SELECT amount FROM balances"))
}

var createInvoice = occurrence.Define[Order]("create-invoice", occurrence.JobOptions{})

func handleInvoices(service *app.Service, db store.Backend, currentPrice func(string) int, sendMail func(context.Context, string, []byte) error) {
	createInvoice.Handle(service.Worker, func(ctx context.Context, order Order, job occurrence.Claimed) error {
		out, err := receipt.GetOrPropose(ctx, db, job.OwnEffect("invoice"), func(context.Context) (receipt.Proposal, error) {
			invoice, err := json.Marshal(Invoice{Order: order.ID, Cents: currentPrice(order.Item)})
			event := eventlog.Event{Type: "invoice-created", Source: order.ID, Content: invoice}
			return receipt.Proposal{Events: []eventlog.Event{event}, Response: invoice}, err
		})
		if err != nil {
			return err
		}
		return sendMail(ctx, job.GlobalID, out.Receipt.Response) // the same invoice in every attempt
	})
}

func enqueueInvoice(ctx context.Context, db store.Backend, order Order) error {
	ns := europe
	_, err := createInvoice.Record(ctx, db, order, &occurrence.RecordOptions{ID: order.ID, Scope: ns.Scope()}) // the queue of the namespace
	return err
}

// The first mail fails, and the price rises with each look at it. The store follows synctest's clock, so the retry is not waited for.
func TestEventsReceiptOfAJob(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		defer db.Close()
		ns := europe
		newOrderLog(t, db)
		ctx, stop := newRunContext(t)
		cents := 0
		currentPrice := func(string) int {
			cents += 100
			return cents
		}
		var mails []string
		sendMail := func(_ context.Context, _ string, invoice []byte) error {
			mails = append(mails, string(invoice))
			if len(mails) == 1 {
				return errors.New("the mail server is down")
			}
			stop()
			return nil
		}
		service := app.New(db, app.Options{Scope: ns.Scope()})
		handleInvoices(service, db, currentPrice, sendMail)
		require.NoError(t, enqueueInvoice(ctx, db, Order{ID: "order-42", Item: "book"}))
		require.NoError(t, service.Run(ctx))
		const invoice = `{"Order":"order-42","Cents":100}`
		assert.Equal(t, []string{invoice, invoice}, mails)
		countersigntest.Events[Invoice](t, db, eventlog.Log(ns), "invoice-created", 1)
	})
}

func TestEventsStartup(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	started := occurrence.Define[string]("started", occurrence.JobOptions{})
	const version = "1.4.2"

	client := occurrence.NewClient(db, countersign.DefaultScope())
	_, err := db.RegisterTriggers(ctx, trigger.RegisterTriggers{
		EventStore: countersign.DefaultScope().EventStore,
		Triggers:   []trigger.Trigger{{ID: started.Trigger(), Schema: []byte("true")}},
	})
	require.NoError(t, err)
	thisStart := rand.Text()
	for range 2 {
		_, err = client.RecordStartup(ctx, started.Trigger(), thisStart, version)
		require.NoError(t, err)
	}
	assert.Equal(t, occurrence.Startup, countersigntest.Jobs[string](t, db, "started", 1)[0].Kind)
}

func TestEventsReceipt(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	ns := europe
	newOrderLog(t, db)
	events := []eventlog.Event{newOrderPlaced()}

	for attempt := range 2 {
		response := fmt.Append(nil, attempt)
		propose := func(context.Context) (receipt.Proposal, error) {
			return receipt.Proposal{Events: events, Response: response}, nil
		}

		effect := receipt.Effect{Key: receipt.Key{Namespace: ns, Occurrence: "order-42", Effect: "invoice"}}
		out, err := receipt.GetOrPropose(ctx, db, effect, propose)
		require.NoError(t, err)
		assert.Equal(t, "0", string(out.Receipt.Response))
	}
	countersigntest.Events[any](t, db, eventlog.Log(europe), "order-placed", 1)
}

func newAppendWithReceipt() receipt.AppendWithReceipt {
	events := eventlog.AppendEvents{Sequence: eventlog.Log(europe), Events: []eventlog.Event{newOrderPlaced()}}
	return receipt.AppendWithReceipt{AppendEvents: events, Occurrence: "order-42", Effect: "placed"}
}

func TestEventsWithOwner(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	newOrderLog(t, db)
	commit := newCommit("order-42", "placed")
	request := newAppendWithReceipt()

	err := store.Atomically(ctx, db, func(ctx context.Context, tx store.Backend) error {
		if _, err := tx.CommitOwner(ctx, commit); err != nil {
			return err
		}
		_, err := tx.AppendWithReceipt(ctx, request)
		return err
	})
	require.NoError(t, err)
	assert.EqualValues(t, 1, readPosition(t, db, "order-42"))
	countersigntest.Events[any](t, db, eventlog.Log(europe), "order-placed", 1)
}

func TestEventsInHandler(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	orders := newOrderLog(t, db)
	event := newOrderPlaced()
	for range 2 {
		_, err := once.Do(ctx, db, once.Message{Handler: "place-order", ID: "message-1"}, func(ctx context.Context, tx *memory.Tx) (uint64, error) {
			res, err := orders.In(tx).Append(ctx, event)
			return res.Last, err
		})
		require.NoError(t, err)
	}
	countersigntest.Events[any](t, db, eventlog.Log(europe), "order-placed", 1)
}

func TestEventsInOwnTransaction(t *testing.T) {
	ctx := t.Context()
	db := openShop(t, "CREATE TABLE invoices (id TEXT)")
	newOrderLog(t, db)
	request := newAppendWithReceipt()
	isAckSafe := false

	writeInvoice := func() error {
		tx, err := db.DB().BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		defer tx.Rollback()
		joined := db.Tx(tx)
		out, err := receipt.Append(ctx, joined, request)
		if err != nil {
			return err // after a refusal you could go on; after any other error, roll back
		}
		if !out.AlreadyRecorded { // a retry must not write your row again
			if _, err := tx.ExecContext(ctx, "INSERT INTO invoices (id) VALUES (?)", request.Occurrence); err != nil {
				return err
			}
		}
		if err := tx.Commit(); err != nil {
			return err // unknown outcome: run all of it again
		}
		joined.Committed() // from here on out.AckSafe() is true
		isAckSafe = out.AckSafe()
		return nil
	}
	for range 2 {
		require.NoError(t, writeInvoice())
		assert.True(t, isAckSafe)
	}
	assert.Equal(t, 1, queryNumber(t, db.DB(), "SELECT count(*) FROM invoices"))
	countersigntest.Events[any](t, db, eventlog.Log(europe), "order-placed", 1)
}
