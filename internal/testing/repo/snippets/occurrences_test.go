package snippets_test

import (
	"context"
	"errors"
	"log"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// import "github.com/countersign/countersign/occurrence"

type Invoice struct {
	Order string
	Cents int
}

var SendInvoice = occurrence.Define[Invoice]("send-invoice", occurrence.JobOptions{})

var Remind = occurrence.Define[Order]("remind", occurrence.JobOptions{})

var Reindex = occurrence.Define[string]("reindex", occurrence.JobOptions{})

func saveAndInvoice(ctx context.Context, db once.Database[*sqlite.Tx], order Order) error {
	err := db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders (id) VALUES (?)", order.ID); err != nil {
			return err
		}
		_, err := SendInvoice.Record(ctx, tx, Invoice{Order: order.ID, Cents: 1999}, &occurrence.RecordOptions{ID: order.ID})
		return err
	})
	return err
}

type mailSender interface {
	Send(ctx context.Context, key string, mail any) error
}

func mailInvoices(service *app.Service, mailer mailSender) {
	SendInvoice.Handle(service.Worker, func(ctx context.Context, i Invoice, job occurrence.Claimed) error {
		return mailer.Send(ctx, job.GlobalID, i)
	})
}

func TestJobsRecordAndHandle(t *testing.T) {
	db := openShop(t, "CREATE TABLE orders (id TEXT)")
	ctx, stop := newRunContext(t)
	mailer := &fakeMailer{stop: stop}
	order := Order{ID: "order-42", Item: "book"}

	err := saveAndInvoice(ctx, db, order)
	require.NoError(t, err)

	service := app.New(db, app.Options{Keep: 30 * 24 * time.Hour})
	mailInvoices(service, mailer)
	err = service.Run(ctx)
	require.NoError(t, err)
	assert.Equal(t, Invoice{Order: "order-42", Cents: 1999}, mailer.mail)
	assert.Equal(t, 1, queryNumber(t, db.DB(), "SELECT count(*) FROM orders"))
}

func TestJobsFirstHandler(t *testing.T) {
	db := openShop(t, "CREATE TABLE orders (id TEXT)")
	require.NoError(t, saveAndInvoice(t.Context(), db, Order{ID: "order-42"}))
	service := app.New(db, app.Options{})
	SendInvoice.Handle(service.Worker, func(_ context.Context, i Invoice, job occurrence.Claimed) error {
		log.Println("invoice for", i.Order, "with the idempotency key", job.GlobalID) // send your mail here
		return nil
	})
	logged := logOf(func() { countersigntest.Work(t, service.Worker) })
	assert.Regexp(t, `invoice for order-42 with the idempotency key \S+`, logged)
}

func TestJobsOwnWorker(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	ctx, stop := newRunContext(t)
	mailer := &fakeMailer{stop: stop}
	sendInvoice := func(ctx context.Context, i Invoice, job occurrence.Claimed) error {
		return mailer.Send(ctx, job.GlobalID, i)
	}
	_, err := SendInvoice.Record(ctx, db, Invoice{Order: "order-42"}, nil)
	require.NoError(t, err)

	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	SendInvoice.Handle(worker, sendInvoice)
	err = worker.Run(ctx) // until ctx ends
	require.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, Invoice{Order: "order-42"}, mailer.mail)
}

func enqueueReminder(ctx context.Context, tx store.Tx, order Order) error {
	// when the order is placed
	_, err := Remind.Record(ctx, tx, order, &occurrence.RecordOptions{ID: order.ID, Delay: 72 * time.Hour})
	return err
}

func cancelReminder(ctx context.Context, tx store.Tx, order Order) error {
	// when it is paid
	err := Remind.Ref(order.ID).Cancel(ctx, tx, "the order was paid")
	if _, isTooLate := errors.AsType[*occurrence.FinishedError](err); isTooLate {
		return nil // the reminder has been sent
	}
	return err
}

func TestJobsReadAndCancel(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	order := Order{ID: "order-42"}
	require.NoError(t, db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return enqueueReminder(ctx, tx, order) }))
	require.NoError(t, db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error { return cancelReminder(ctx, tx, order) }))
	// at any time
	job, err := Remind.Ref(order.ID).Read(ctx, db)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Cancelled, job.State)
	assert.Equal(t, order, job.Payload)
}

func TestJobsLiveLeases(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()

	err := occurrence.Configure(ctx, db, occurrence.ConfigureTrigger{Trigger: "send-invoice", LiveLeases: 50})
	require.NoError(t, err)

	triggers, err := db.ReadQueue(ctx, countersign.DefaultScope())
	require.NoError(t, err)
	require.Len(t, triggers, 1)
	assert.Equal(t, 50, triggers[0].Settings.LiveLeases)
}

func storeInvoices(service *app.Service, db once.Database[*sqlite.Tx]) {
	occurrence.HandleTx(SendInvoice, service.Worker, db, func(ctx context.Context, tx *sqlite.Tx, i Invoice, _ occurrence.Claimed) error {
		_, err := tx.SQL.ExecContext(ctx, "INSERT INTO invoices (id) VALUES (?)", i.Order)
		return err
	})
}

func TestJobsCompleteWithOwnRows(t *testing.T) {
	db := openShop(t, "CREATE TABLE invoices (id TEXT)")
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "send-invoice", "order-42", Invoice{Order: "order-42"}))
	service := app.New(db, app.Options{})
	storeInvoices(service, db)
	assert.Len(t, countersigntest.Work(t, service.Worker).Done, 1)
	assert.Equal(t, 1, queryNumber(t, db.DB(), "SELECT count(*) FROM invoices"))
}

func TestJobsDebounce(t *testing.T) {
	test := countersigntest.Memory(t)
	db := test.Open()
	userID := "user-7"
	for range 3 {
		require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
			_, err := Reindex.Record(ctx, tx, userID, &occurrence.RecordOptions{
				UniqueKey: userID, Replace: true, Delay: time.Minute, MaxDelay: 10 * time.Minute,
			})
			return err
		}))
	}
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	Reindex.Handle(w, func(context.Context, string, occurrence.Claimed) error { return nil })
	test.Advance(time.Minute)
	assert.Len(t, countersigntest.Work(t, w).Done, 1)
}

func TestJobsGiveUp(t *testing.T) {
	db := countersigntest.Memory(t).Open()
	printer := &fakeMailer{stop: func() {}}
	_, err := SendInvoice.Record(t.Context(), db, Invoice{Order: "order-42"}, nil)
	require.NoError(t, err)
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	SendInvoice.Handle(worker, func(context.Context, Invoice, occurrence.Claimed) error {
		return occurrence.Never(errors.New("no address"))
	})
	SendInvoice.OnGiveUp(worker, func(ctx context.Context, i Invoice, job occurrence.Claimed, failed occurrence.Occurrence) error {
		log.Println("printing instead:", failed.LastError)
		return printer.Send(ctx, job.GlobalID, i)
	})
	countersigntest.Work(t, worker)
	assert.Equal(t, Invoice{Order: "order-42"}, printer.mail)
}
