package browser_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newOutage returns a store with more than a page each of quarantined jobs, retrying jobs and held flows. Each list has
// three long errors.
func newOutage(t *testing.T) store.Backend {
	type order struct{ ID, Customer, Address string }
	causes := []string{"connect: connection refused", "read: connection reset by peer", "i/o timeout"}

	fail := func(o order) error {
		return fmt.Errorf(`send the invoice of %s: render the document: Post "https://documents.internal.example/v2/invoices/%[1]s/render": `+
			"giving up after 3 tries: dial tcp 10.20.30.40:443: %w", o.ID, errors.New(causes[int(o.ID[len(o.ID)-1])%len(causes)]))
	}
	db := countersigntest.Memory(t).Open()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	invoice := occurrence.Define[order]("send-invoice", occurrence.JobOptions{Attempts: 1})
	reminder := occurrence.Define[order]("send-reminder", occurrence.JobOptions{Backoff: func(int) time.Duration { return time.Hour }})
	checkout := flow.Define[order, string]("checkout", flow.Options{Attempts: 1})
	invoice.Handle(worker, func(_ context.Context, o order, _ occurrence.Claimed) error { return fail(o) })
	reminder.Handle(worker, func(_ context.Context, o order, _ occurrence.Claimed) error { return fail(o) })
	checkout.Handle(worker, func(f *flow.Run, o order) (string, error) {
		return flow.Step(f, "invoice", func(context.Context, string) (string, error) { return "", fail(o) })
	})
	for n := range 55 {
		o := order{ID: fmt.Sprint("order-", 4700+n), Customer: "ann@example.com", Address: "221 Long Acre Road, Cambridge, CB1 2AB, United Kingdom"}
		options := &occurrence.RecordOptions{ID: o.ID}
		_, invoiceErr := invoice.Record(t.Context(), db, o, options)
		_, reminderErr := reminder.Record(t.Context(), db, o, options)
		_, checkoutErr := checkout.Start(t.Context(), db, o, options)
		require.NoError(t, errors.Join(invoiceErr, reminderErr, checkoutErr))
	}
	_, err := worker.RunDue(t.Context())
	require.NoError(t, err)
	return db
}

func TestFirstScreenHasTenFailingJobs(t *testing.T) {
	b := openTab(t)
	ann, _ := serve(t, newOutage(t))
	for _, state := range []string{"quarantined", "retrying", "held"} {
		b.setLook(desktop, "light")
		b.do(chromedp.EmulateViewport(1440, 900))
		b.open(ann + "?page=list&kind=job&state=" + state)
		const rows = `[...document.querySelectorAll("tr[data-row]")]`
		assert.GreaterOrEqual(t, evaluate[int](b, rows+`.filter((row) => row.getBoundingClientRect().bottom <= innerHeight).length`), 10, state)
		if *screenshots != "" {
			b.save(chromedp.CaptureScreenshot(), filepath.Join(*screenshots, "first-screen-"+state+".png"))
		}

		const height = rows + `[0].offsetHeight`
		closed := evaluate[int](b, height)
		evaluate[bool](b, rows+`[0].querySelector("summary")?.click(), true`)
		assert.Greater(t, evaluate[int](b, height), closed, "the error of a %s job opens", state)
		b.checkLook("outage-" + state)
	}
}
