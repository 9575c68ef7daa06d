package countersigntest_test

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

// The code of docs/guides/testing.md.

var SendInvoice = occurrence.Define[Invoice]("send-invoice", occurrence.JobOptions{})

// A Sale is the payload of the outbox message "book.sold".
type Sale struct{ Order string }

func buyBook(ctx context.Context, db *sqlite.Store, messageID string) (string, error) {
	message := once.Message{Handler: "buy-book", ID: messageID, PublishedNow: true}
	return once.Do(ctx, db, message, func(ctx context.Context, tx *sqlite.Tx) (string, error) {
		if _, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET books = books - 1"); err != nil {
			return "", err
		}
		if _, err := SendInvoice.Record(ctx, tx, Invoice{Order: messageID, Cents: 1999}, nil); err != nil {
			return "", err
		}
		sale, err := json.Marshal(Sale{Order: messageID})
		if err != nil {
			return "", err
		}
		return "sold", relay.Send(ctx, tx, relay.Message{Kind: "book.sold", Key: messageID, Payload: sale})
	})
}

func createStock(t *testing.T, db *sqlite.Store) {
	t.Helper()
	_, err := db.DB().Exec("CREATE TABLE stock (books INTEGER); INSERT INTO stock VALUES (10)")
	require.NoError(t, err)
}

func TestBuyBook(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	createStock(t, db) // your own tables

	for range 2 { // the message is delivered twice
		answer, err := buyBook(t.Context(), db, "message-1")
		require.NoError(t, err)
		require.Equal(t, "sold", answer)
	}

	invoices := countersigntest.Jobs[Invoice](t, db, "send-invoice", 1)
	require.Equal(t, 1999, invoices[0].Payload.Cents)
	countersigntest.Outbox[Sale](t, db, "book.sold", 1)
	countersigntest.Outbox[any](t, db, "book.refunded", 0)
}

// A busyMailer fails the first time.
type busyMailer struct{ calls int }

func (m *busyMailer) sendInvoice(context.Context, Invoice, occurrence.Claimed) error {
	m.calls++
	if m.calls == 1 {
		return errors.New("the mail server is busy")
	}
	return nil
}

func TestInvoiceIsRetried(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	createStock(t, db)
	_, err := buyBook(t.Context(), db, "message-1")
	require.NoError(t, err)
	mailer := &busyMailer{}

	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	SendInvoice.Handle(worker, mailer.sendInvoice) // a fake that fails the first time

	require.Len(t, countersigntest.Work(t, worker).Failed, 1)
	test.Advance(time.Hour) // the retry is due
	require.Len(t, countersigntest.Work(t, worker).Done, 1)
}

func TestSaleIsInvoicedAndPublished(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	createStock(t, db)
	mailer := &busyMailer{}

	published := make(chan string, 10)
	broker := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		published <- p.Effect.Kind
		return nil
	})
	service := app.New(db, app.Options{Publisher: broker}) // or the function that builds your service
	SendInvoice.Handle(service.Worker, mailer.sendInvoice) // a fake that fails the first time

	_, err := buyBook(t.Context(), db, "message-1")
	require.NoError(t, err)
	countersigntest.Settle(t, service)
	require.Len(t, published, 1)

	test.Advance(time.Hour) // the retry is due
	countersigntest.Settle(t, service)
	require.Equal(t, occurrence.Completed, countersigntest.Jobs[Invoice](t, db, "send-invoice", 1)[0].State)
}

func TestBuyBookAfterCrash(t *testing.T) {
	test := sqlitetest.New(t)
	db := test.Open()
	createStock(t, db)

	test.FailCommits(countersigntest.KilledAfter)
	_, err := buyBook(t.Context(), db, "message-1")
	require.False(t, once.AckSafe(err))

	db = test.Open() // the next process gets the message again
	_, err = buyBook(t.Context(), db, "message-1")
	require.NoError(t, err)
	countersigntest.Jobs[Invoice](t, db, "send-invoice", 1)
}

func TestEveryFault(t *testing.T) {
	faults := []countersigntest.Fault{
		countersigntest.Unavailable, countersigntest.LostReply,
		countersigntest.KilledBefore, countersigntest.KilledAfter,
	}
	for _, fault := range faults {
		test := sqlitetest.New(t)
		db := test.Open()
		createStock(t, db)

		test.FailCommits(fault)
		for {
			_, err := buyBook(t.Context(), db, "message-1")
			if once.AckSafe(err) {
				break
			}
			db = test.Open() // the message is delivered again, to another process
		}
		var left int
		require.NoError(t, db.DB().QueryRow("SELECT books FROM stock").Scan(&left))
		require.Equal(t, 9, left)
		countersigntest.Jobs[Invoice](t, db, "send-invoice", 1)
	}
}
