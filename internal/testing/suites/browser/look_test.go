package browser_test

import (
	"flag"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	screenshots = flag.String("screenshots", "", "a folder for a screenshot of each page")
	picture     = flag.String("picture", "", "a file for the README's picture; timeline.png is saved in the same folder")
	axe         = flag.String("axe", "", "the file axe.min.js of the npm package axe-core, to check each page with it")
)

const (
	desktop = 1360
	phone   = 375
)

func TestEveryPageFitsItsScreen(t *testing.T) {
	b := openTab(t)
	suffix := mark + strings.Repeat("W", 80)
	if *screenshots != "" {
		suffix = ""
	}
	visit := func(name, url string, clicks ...string) {
		if url != "" {
			b.open(url)
		}
		for _, text := range clicks {
			b.click(text)
		}
		b.checkLook(name)
	}

	shop := incident.New(t, suffix)
	ann, reader := serve(t, shop.DB)
	visit("overview", ann)
	visit("tenants", "", "export")
	visit("reader", reader, "send-invoice order-1")
	visit("stuck", ann+"?page=list")
	for _, kind := range []string{"job", "effect", "delivery", "partition", "trigger", "schedule", "owner"} {
		visit("list-"+kind, ann+"?page=list&kind="+kind)
	}
	visit("story-owner", "", "order-")
	visit("limits-choice", ann+"?page=limits")
	visit("limits", ann+"?page=list&kind=trigger", "Change limits")
	visit("erase", ann+"?page=erase&id="+url.QueryEscape(shop.OrderID(incident.InDoubt)))
	visit("story-schedule", ann+"?page=list&kind=schedule", "ask-for-review")
	visit("story-doubt", ann+"?page=search&q=order-4", "place-order")
	visit("action", "", "It happened")
	visit("story-effect", ann+"?page=list&kind=effect", "order-6")
	visit("bulk", ann+"?page=list&kind=job", "Retry all")
	b.fill("reason", "the mailbox has room again")
	b.press("\r")
	b.await(`document.querySelector("progress")`)
	b.checkLook("progress")
	shop.Advance(time.Second)
	shop.Work(t)
	visit("search", ann+"?page=search&q="+url.QueryEscape(shop.OrderID(incident.Bounced)))
	visit("story", "", "place-order")
	visit("audit", ann+"?page=audit")
	visit("processes-empty", ann+"?page=processes")
	visit("unknown", ann+"?page=story&subject=owner/order-99")
	visit("nothing", ann+"?page=search&q=order-99")

	returns, _ := serve(t, incident.NewReturns(t, suffix).DB)
	visit("flows", returns)
	visit("story-flow", "", "flow:return return-2")
	visit("outcome", "", "Give outcome")
	visit("abort", "", "Back to the timeline", "End without undoing")

	long := countersigntest.Memory(t)
	long.Set(time.Now().Add(-2 * time.Hour))
	incident.HoldFanOut(t, long.Open(), 230)
	incident.HoldLongFlow(t, long.Open(), 195, long.Advance)
	longFlows, _ := serve(t, long.Open())
	visit("story-fan-out", longFlows+"?page=search&q=batch-1")
	visit("story-long", longFlows+"?page=search&q=research-1")
	assert.Less(t, evaluate[int](b, "document.documentElement.scrollHeight"), 5_000)

	troubled := countersigntest.Memory(t)
	troubled.Set(time.Now().Add(-25 * time.Hour))
	flows := incident.NewFlowTrouble(troubled.Open())
	flows.HoldInvoices(t, troubled.Advance)
	flows.Deadlock(t)
	flows.LeaveUnread(t, "bill-1"+suffix)
	trouble, _ := serve(t, troubled.Open())
	visit("flows-trouble", trouble)
	visit("bulk-old-step", "", "Retry all")
	visit("retry-old-step", trouble+"?page=search&q=may", "Retry")
	visit("story-unread", trouble+"?page=list&state=unread", "flow:bill")

	clock := countersigntest.Memory(t)
	clock.Set(time.Now().Add(-incident.WaitsDuration))
	waiting := clock.Open()
	incident.FillWaits(t, waiting, clock.Advance)
	waits, _ := serve(t, waiting)
	visit("waits", waits)
	visit("list-waiting", waits+"?page=list&kind=job&state=waiting")
	visit("list-retrying", "", "Retrying")
	visit("bulk-waiting", waits+"?page=list&kind=job&state=waiting", "Run all now")

	fleet, _ := serve(t, newFleet(t, suffix))
	visit("processes", fleet+"?page=processes")
	assert.Equal(t, 4, evaluate[int](b, `document.querySelectorAll("tr[data-row]").length`))

	unpruned, _ := serve(t, incident.WithOldSnapshot(incident.NewUnpruned(t)))
	visit("overview-storage", unpruned)
	visit("storage-unknown", unpruned+"?page=storage")
	visit("storage", waits+"?page=storage")

	ended := countersigntest.Memory(t)
	ended.Set(time.Now().Add(-30 * time.Minute))
	renewals := incident.NewRenewals(t, ended.Open(), ended.Advance)
	renewals.Complete(3)
	renewals.Cancel(1)
	renewals.Fail(10)
	hour, _ := serve(t, ended.Open())
	visit("last-hour", hour)
	visit("list-failed", "", "See the failed flows")

	limited := countersigntest.Memory(t).Open()
	incident.FillLimits(t, limited)
	limits, _ := serve(t, limited)
	visit("named-limits", limits+"?page=named-limits")
	visit("named-limit-key", limits+"?page=limits&subject=limit/default/endpoint/busy")

	db := countersigntest.Memory(t).Open()
	empty, _ := serve(t, db)
	visit("empty", empty)
	_, err := incident.Export.Record(t.Context(), db, incident.Order{}, &occurrence.RecordOptions{Delay: time.Hour})
	require.NoError(t, err)
	visit("green", empty)
	require.NoError(t, db.Close())
	visit("away", empty)
}

func TestFieldsAndMenuKeepTheirRoom(t *testing.T) {
	b := openTab(t)
	ann, _ := serve(t, incident.New(t, "").DB)
	b.setLook(desktop, "light")
	b.do(chromedp.EmulateViewport(1280, 720))
	for _, kind := range []string{"effect", "job", "delivery", "partition"} {
		b.open(ann + "?page=list&kind=" + kind)
		const fields = `[...document.querySelectorAll("#filter label input")]`
		assert.GreaterOrEqual(t, evaluate[int](b, `Math.min(...`+fields+`.map((field) => field.offsetWidth))`), 100, kind)
		if *screenshots != "" {
			b.save(chromedp.CaptureScreenshot(), filepath.Join(*screenshots, "filter-"+kind+".png"))
		}
	}

	b.do(chromedp.EmulateViewport(1024, 480)) // a laptop that is zoomed in
	evaluate[bool](b, `document.body.style.fontSize = "20px", true`)
	const top, bottom = `document.getElementById("show-keys").getBoundingClientRect().top`, `document.getElementById("menu").getBoundingClientRect().bottom`
	assert.True(t, evaluate[bool](b, top+" >= "+bottom), "Shortcuts is below the menu")
	if *screenshots != "" {
		b.save(chromedp.CaptureScreenshot(), filepath.Join(*screenshots, "large-text.png"))
	}
}

// checkLook checks that the page fits a phone. With -screenshots, it saves the page for a phone and a desktop, light and dark.
// With -axe, it checks the page's accessibility in both colour schemes.
func (b *tab) checkLook(name string) {
	b.t.Helper()
	looks := map[int64][]string{phone: {"dark"}}
	if *axe != "" {
		looks[desktop] = []string{"light"}
	}
	if *screenshots != "" {
		looks = map[int64][]string{phone: {"light", "dark"}, desktop: {"light", "dark"}}
	}
	for width, schemes := range looks {
		for _, scheme := range schemes {
			b.setLook(width, scheme)
			assert.LessOrEqual(b.t, evaluate[int64](b, "document.documentElement.scrollWidth"), width, name)
			if *axe != "" {
				assert.Empty(b.t, b.axeFindings(), "%s, %d wide, %s", name, width, scheme)
			}
			if *screenshots != "" {
				b.save(chromedp.FullScreenshot(100), filepath.Join(*screenshots, fmt.Sprint(name, "-", width, "-", scheme, ".png")))
			}
		}
	}
}

// axeFindings runs all default rules of axe-core on the page.
func (b *tab) axeFindings() []string {
	b.t.Helper()
	if !evaluate[bool](b, `"axe" in window`) {
		source, err := os.ReadFile(*axe)
		require.NoError(b.t, err)
		evaluate[bool](b, string(source)+"\n;true")
	}
	evaluate[bool](b, `window.findings = null, axe.run({resultTypes: ["violations"], preload: false}).then(
		({violations}) => violations.flatMap((v) => v.nodes.slice(0, 3).map((node) => v.id + ": " + node.html + " " + node.failureSummary)),
		(error) => [String(error)],
	).then((all) => window.findings = all), true`)
	b.await("window.findings")
	return evaluate[[]string](b, "window.findings")
}

func (b *tab) save(shot chromedp.Action[[]byte], file string) {
	b.t.Helper()
	png, err := chromedp.Run(b.ctx, shot)
	require.NoError(b.t, err)
	require.NoError(b.t, os.WriteFile(file, png, 0o644))
}

// The pictures are of the quickstart's console: the overview, and the timeline of an order.
func TestPictureOfTheReadme(t *testing.T) {
	if *picture == "" {
		t.Skip("it needs the flag -picture")
	}
	b := openTab(t)
	b.setLook(desktop, "light")
	link := startDemo(t, "-store", "memory")
	time.Sleep(4 * time.Second) // the first orders get stuck
	b.do(chromedp.EmulateViewport(desktop, 1090))
	b.open(link)
	b.await(`document.getElementById("verdict").innerText.includes("3 problems")`)
	b.save(chromedp.CaptureScreenshot(), *picture)
	b.setLook(desktop, "light")
	for !strings.Contains(b.text(), "order-1002 is in doubt") || !evaluate[bool](b, `document.body.innerText.includes("Owners")`) {
		time.Sleep(time.Second)
		b.submit("q", "order-1002")
	}
	b.save(chromedp.FullScreenshot(100), filepath.Join(filepath.Dir(*picture), "timeline.png"))
}
