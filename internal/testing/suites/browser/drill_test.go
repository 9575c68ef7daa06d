package browser_test

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store"
	"github.com/go-chi/chi/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// mark is in all ids and errors, and shown is how it must look.
const (
	mark  = `/<img src=x onerror=alert(1)>"'` + "\u202e"
	shown = `/<img src=x onerror=alert(1)>"'\u202e`
)

// serve mounts two consoles in chi: that of ann, who may do everything, and that of a reader.
func serve(t *testing.T, db store.Backend) (ann, reader string) {
	t.Helper()
	consoleOf := func(operator console.Operator) http.Handler {
		handler, err := console.New(db, console.Options{
			Title: "shop, production", Timeout: time.Minute, Logger: slog.New(slog.DiscardHandler),
			Authenticate: func(*http.Request) (console.Operator, error) { return operator, nil },
		})
		require.NoError(t, err)
		return handler
	}
	router := chi.NewRouter()
	router.Route("/admin", func(r chi.Router) {
		r.Mount("/jobs", consoleOf(console.Operator{Name: "ann", MayAct: true, MaySeePayloads: true, MayErase: true, MayChangeLimits: true}))
	})
	router.Handle("/support/*", http.StripPrefix("/support", consoleOf(console.Operator{Name: "bob"})))
	server := httptest.NewServer(router)
	t.Cleanup(server.Close)
	return server.URL + "/admin/jobs", server.URL + "/support/"
}

func recordExports(t *testing.T, shop *incident.Shop, n int) {
	t.Helper()
	for i := range n {
		_, err := incident.Export.Record(t.Context(), shop.DB, incident.Order{}, &occurrence.RecordOptions{ID: fmt.Sprint("report-", i)})
		require.NoError(t, err)
	}
}

// An operator finds all that is stuck, and gets it going until the overview is green.
func TestDrillInABrowser(t *testing.T) {
	b := openTab(t)
	for name, hasScripts := range map[string]bool{"with scripts": true, "without scripts": false} {
		t.Run(name, func(t *testing.T) {
			defer b.lend(t)()
			shop := incident.New(t, mark)
			recordExports(t, shop, 250)
			ann, _ := serve(t, shop.DB)
			b.setScripts(hasScripts)
			confirmAll := func(reason string) string {
				b.fill("reason", reason)
				if hasScripts {
					b.press("\r")
					b.await(`document.querySelector("#bulk h2").textContent === "Finished"`)
					return b.text()
				}
				for b.navigate(chromedp.KeyEvent("\r")); strings.Contains(b.text(), "Continue"); {
					b.click("Continue")
				}
				return b.text()
			}

			b.open(ann)
			assert.Contains(t, b.text(), "3 jobs are quarantined")
			assert.Contains(t, b.text(), "mailbox is full, invoice for card "+incident.Secret+shown)
			b.click("Retry all")
			assert.Contains(t, confirmAll("there is room <b>again</b>"), "Retried 3")

			b.submit("q", "order-4")
			b.click("place-order order-4" + shown)
			assert.Contains(t, b.text(), "In doubt")
			charges := shop.Charges.Load()
			b.click("It happened")
			b.fill("evidence", "ch_42")
			b.submit("reason", "it is in their dashboard")
			assert.Contains(t, b.text(), "Resolved as happened by ann")

			for _, list := range []string{"Outbox", "Partitions"} {
				b.click(list)
				b.click("Skip")
				b.submit("reason", "done by hand")
				assert.Contains(t, b.text(), "Skipped by ann")
			}

			b.click("Jobs")
			b.click("Waiting")
			b.submit("name", "export")
			b.click("Cancel all")
			assert.Contains(t, confirmAll("nobody reads them"), "Cancelled 252")

			shop.Work(t)
			assert.Equal(t, charges, shop.Charges.Load(), "nobody is charged twice")
			b.click("Overview")
			assert.Contains(t, b.text(), "Work moves")

			b.click("Audit log")
			assert.Contains(t, b.text(), "nobody reads them")
			acts, err := shop.DB.ListActs(t.Context(), audit.ListActs{Limit: 1000})
			require.NoError(t, err)
			assert.Len(t, acts.Acts, 3+1+2+252)
		})
	}
}

func TestReaderSeesNoPayloadAndChangesNothing(t *testing.T) {
	b := openTab(t)
	shop := incident.New(t, mark)
	ann, reader := serve(t, shop.DB)
	b.open(reader)
	for _, link := range []string{"send-invoice order-1", "place-order order-1", "Needs attention", "order-6", "Calls", "Job kinds", "Overview"} {
		b.click(link)
		assert.NotContains(t, evaluate[string](b, "document.documentElement.outerHTML"), incident.Secret)
		assert.Zero(t, evaluate[int](b, `document.querySelectorAll("[href*='action=']").length`))
	}

	b.open(ann + "?page=list&kind=job")
	b.click("Retry")
	evaluate[string](b, fmt.Sprintf(`document.getElementById("decision").action = %q + location.search`, reader))
	assert.Equal(t, http.StatusForbidden, b.submit("reason", "let me"))
	assert.Contains(t, b.text(), "You may only read")
	acts, err := shop.DB.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)
	assert.Empty(t, acts.Acts)
}

func TestOverviewIsLiveAndSaysWhenItIsNot(t *testing.T) {
	b := openTab(t)
	shop := incident.New(t, mark)
	ann, _ := serve(t, shop.DB)
	b.open(ann)
	const waiting = `document.querySelector(".chart .busy path:not(.area)").getAttribute("d")`
	assert.NotContains(t, evaluate[string](b, waiting), "L", "one sample is no line")
	b.press("jj")
	focused := evaluate[string](b, "document.activeElement.href")

	recordExports(t, shop, 40)
	shop.Advance(2 * time.Second)
	b.await(waiting + `.includes("L") && document.querySelector(".totals dd").textContent >= 42`)
	assert.Equal(t, focused, evaluate[string](b, "document.activeElement.href"))

	shop.Advance(time.Minute)
	b.await(`document.querySelectorAll(".chart .busy circle").length === 2`) // nothing is drawn for the minute without samples

	require.NoError(t, shop.DB.Close())
	b.await(`!document.getElementById("stale").hidden`)
	assert.Equal(t, http.StatusServiceUnavailable, b.click("Load the page again"))

	// This shows that the other tests would notice a violation.
	assert.Empty(t, b.takeComplaints())
	evaluate[bool](b, `document.body.setAttribute("style", "margin: 1px"), true`)
	require.Eventually(t, func() bool { return len(b.takeComplaints()) > 0 }, time.Minute, 10*time.Millisecond)
}

func TestKeyboardAloneWillDo(t *testing.T) {
	b := openTab(t)
	ann, _ := serve(t, incident.New(t, "").DB)
	b.open(ann)
	tabTo := func(text string) {
		for range 60 {
			b.press("\t")
			if evaluate[string](b, "document.activeElement.textContent || document.activeElement.name") == text {
				return
			}
		}
		require.FailNow(t, "Tab does not reach "+text)
	}
	b.press("?")
	assert.True(t, evaluate[bool](b, `document.getElementById("keys").open`))
	b.press("\r")
	b.await(`!document.getElementById("keys").open`)
	b.press("/")
	require.Equal(t, "INPUT", evaluate[string](b, "document.activeElement.tagName"))
	b.press("\border-2") // chromedp types the slash although the page has prevented that
	b.navigate(chromedp.KeyEvent("\r"))
	assert.Contains(t, b.text(), "send-invoice order-2")
	b.navigate(chromedp.KeyEvent("gj"))
	b.press("jjjk")
	b.navigate(chromedp.KeyEvent("\r"))
	tabTo("Retry")
	b.navigate(chromedp.KeyEvent("\r"))
	tabTo("reason")
	b.press("just joking")
	b.navigate(chromedp.KeyEvent("\r"))
	assert.Contains(t, b.text(), "send-invoice order-2 Due")
	assert.Contains(t, b.text(), "Retried by ann: just joking")
}
