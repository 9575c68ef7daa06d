package snippets_test

import (
	"context"
	"errors"
	"testing"
	"time"
	_ "time/tzdata" // the schedule needs Europe/Berlin on every machine

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestJobsRecordAndHandle(t *testing.T) {
	db := openShop(t, "CREATE TABLE orders (id TEXT)")
	ctx, stop := newRunContext(t)
	mailer := &fakeMailer{stop: stop}
	order := Order{ID: "order-42", Item: "book"}

	// import "github.com/countersign/countersign", ".../countersign/occurrence" and ".../countersign/store/sqlite"

	// in a transaction: once.Do gives you a tx, and so does db.InTx
	err := db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders (id) VALUES (?)", order.ID); err != nil {
			return err
		}
		return tx.Record(ctx, "send-invoice", order.ID, Invoice{Order: order.ID, Cents: 1999})
	})
	require.NoError(t, err)

	// in a worker process, or in the same one
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.Handle(w, "send-invoice", func(ctx context.Context, i Invoice, job occurrence.Claimed) error {
		return mailer.Send(ctx, job.GlobalID, i)
	})
	err = w.Run(ctx) // until ctx ends
	require.ErrorIs(t, err, context.Canceled)
	assert.Equal(t, Invoice{Order: "order-42", Cents: 1999}, mailer.mail)
	assert.Equal(t, 1, queryNumber(t, db.DB(), "SELECT count(*) FROM orders"))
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

func TestJobsCompleteWithOwnRows(t *testing.T) {
	db := openShop(t, "CREATE TABLE invoices (id TEXT)")
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "send-invoice", "order-42", Invoice{Order: "order-42"}))
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.Handle(w, "send-invoice", func(ctx context.Context, i Invoice, job occurrence.Claimed) error {
		return db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
			if _, err := tx.SQL.ExecContext(ctx, "INSERT INTO invoices (id) VALUES (?)", i.Order); err != nil {
				return err
			}
			return job.Complete(ctx, tx)
		})
	})
	assert.Len(t, countersigntest.Work(t, w).Done, 1)
	assert.Equal(t, 1, queryNumber(t, db.DB(), "SELECT count(*) FROM invoices"))
}

func TestJobsOrderKey(t *testing.T) {
	ctx := t.Context()
	db := countersigntest.Memory(t).Open()
	require.NoError(t, occurrence.Configure(ctx, db, occurrence.ConfigureTrigger{Trigger: "update-account", LiveLeases: 2}))
	accountID := "account-1"
	payload := []byte("{}")

	for _, changeID := range []string{"change-1", "change-2"} {
		jobs := occurrence.NewClient(db, countersign.DefaultScope())
		_, err := jobs.Record(ctx, occurrence.Record{Trigger: "update-account", IdempotencyID: changeID, Payload: payload, OrderKey: accountID})
		require.NoError(t, err)
	}
	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	w.Handle("update-account", func(context.Context, occurrence.Claimed) error { return errors.New("the bank is closed") })
	assert.Len(t, countersigntest.Work(t, w).Failed, 1, "the second job waits for the first")
}

func TestJobsClient(t *testing.T) {
	ctx := t.Context()
	test := countersigntest.Memory(t)
	db := test.Open()
	_, err := db.RegisterTriggers(ctx, trigger.RegisterTriggers{EventStore: "shop", Triggers: []trigger.Trigger{{ID: "send-invoice", Schema: []byte("true")}}})
	require.NoError(t, err)
	order := Order{ID: "order-42", Item: "book"}
	payload := []byte("{}")
	tomorrow := test.Now().Add(24 * time.Hour)

	jobs := occurrence.NewClient(db, countersign.Application("shop"))
	res, err := jobs.Record(ctx, occurrence.Record{Trigger: "send-invoice", IdempotencyID: order.ID, Payload: payload, NotBefore: tomorrow, Priority: 5})
	require.NoError(t, err)
	assert.True(t, res.AckSafe())
	job := countersigntest.Jobs[any](t, db, "send-invoice", 1, countersign.Application("shop"))[0]
	assert.WithinDuration(t, tomorrow, job.DueAt, 0)
}

func TestJobsSchedule(t *testing.T) {
	ctx := t.Context()
	test := countersigntest.Memory(t)
	test.Set(time.Date(2026, time.May, 4, 5, 30, 0, 0, time.UTC)) // Monday, 7:30 in Berlin
	db := test.Open()

	setSchedule := func() error {
		err := occurrence.Configure(ctx, db, occurrence.ConfigureTrigger{Trigger: "daily-report", LiveLeases: 1}) // registers the trigger
		if err != nil {
			return err
		}
		err = db.SetSchedule(ctx, occurrence.SetSchedule{Scope: countersign.DefaultScope(), Schedule: occurrence.Schedule{
			ID: "report", Trigger: "daily-report", Cron: "0 8 * * MON-FRI", TimeZone: "Europe/Berlin", Payload: []byte(`{}`),
		}})
		return err
	}
	require.NoError(t, setSchedule())

	w := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	w.Handle("daily-report", func(context.Context, occurrence.Claimed) error { return nil })
	assert.Empty(t, countersigntest.Work(t, w).Done)
	test.Advance(time.Hour)
	assert.Len(t, countersigntest.Work(t, w).Done, 1)
}
