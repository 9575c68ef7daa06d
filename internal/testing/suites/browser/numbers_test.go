package browser_test

import (
	"context"
	"errors"
	"log/slog"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

func priceOf(prices map[string]int) { prices["x"] = 1 }

// All jobs of a kind fail with a long error in two tenants, and a flow panics.
func theOverviewIsTrue(t *testing.T, ann *shift) {
	s := newService(t)
	s.worker = occurrence.NewWorker(s.db, countersign.Scope{EventStore: "shop"}, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	filler := strings.Repeat("<td>the gateway has no answer</td> ", 12)
	crm := occurrence.Define[string]("sync-crm", occurrence.JobOptions{Backoff: func(int) time.Duration { return 2 * time.Hour }})
	crm.Handle(s.worker, func(context.Context, string, occurrence.Claimed) error {
		return errors.New("sync the customer: " + filler + "request-7f3a " + filler + "HTTP 401")
	})
	renew := flow.Define[string, string]("renew", flow.Options{})
	renew.Handle(s.worker, func(*flow.Run, string) (string, error) { priceOf(nil); return "", nil })
	in := func(tenant string) *occurrence.RecordOptions {
		return &occurrence.RecordOptions{Scope: countersign.Namespace{EventStore: "shop", Name: tenant}.Scope()}
	}
	for _, tenant := range []string{"eu", "eu", "eu", "us", "us"} {
		_, err := crm.Record(t.Context(), s.db, "", in(tenant))
		require.NoError(t, err)
	}
	_, err := renew.Start(t.Context(), s.db, "", in("eu"))
	require.NoError(t, err)
	s.work()

	console, _ := serve(t, s.db)
	ann.open(console)
	ann.sees("Backlog 5 Running 0 Failing 5 Stuck 1", "nil map (in browser_test.priceOf)", "sync the customer:")
	folded := ann.text()
	assert.Equal(t, []string{"5 jobs are failing"}, regexp.MustCompile(`\d+ jobs are failing`).FindAllString(folded, -1))
	assert.Equal(t, 1, strings.Count(folded, "HTTP 401"))
	assert.NotContains(t, folded, "request-7f3a")
	assert.NotContains(t, folded, "goroutine")

	ann.count()
	evaluate[bool](ann.tab, `document.querySelectorAll(".error summary").forEach((fold) => fold.click()), true`)
	s.record(crm, "later")
	ann.await(`document.querySelector(".totals dd").textContent === "6"`)
	ann.sees("request-7f3a", "goroutine") // the live page has kept them open
}
