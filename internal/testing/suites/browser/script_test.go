package browser_test

import (
	"errors"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/console"
)

func TestCheckBoxesChooseRecords(t *testing.T) {
	b := openTab(t)
	shop := incident.New(t, mark)
	ann, _ := serve(t, shop.DB)
	b.open(ann + "?page=list&kind=job")
	evaluate[bool](b, `document.getElementById("pick-all").click(), true`)
	evaluate[bool](b, `document.querySelector("tbody [name=pick]").click(), true`)
	evaluate[bool](b, `document.querySelector("tbody tr:last-child [name=pick]").click(), true`) // the job in doubt
	assert.Contains(t, b.text(), "2 selected")
	b.checkLook("selection")
	b.setLook(desktop, "light")

	b.click("Retry selected")
	b.checkLook("selection-preview")
	b.fill("reason", "only these")
	b.press("\r")
	b.await(`document.querySelector("#bulk h2").textContent === "Finished"`)
	left, err := ops.List(t.Context(), shop.DB, ops.Filter{Kind: "job"})
	require.NoError(t, err)
	require.Len(t, left.Items, 2)
	assert.Equal(t, "send-invoice "+shop.OrderID(incident.Bounced), left.Items[0].Title)
}

func TestKeyboardReachesTheActionsOfASelection(t *testing.T) {
	b := openTab(t)
	ann, _ := serve(t, incident.New(t, "").DB)
	b.open(ann + "?page=list&kind=job")
	b.press("jjjxa") // the first row is a group of errors
	assert.Equal(t, "Retry selected", evaluate[string](b, "document.activeElement.textContent"))

	evaluate[bool](b, `document.querySelector("#groups li:last-child .buttons a:last-child").focus(), true`)
	b.press("\t")
	assert.Equal(t, "Retry selected", evaluate[string](b, "document.activeElement.textContent"))
	b.navigate(chromedp.KeyEvent("\r"))
	assert.Contains(t, b.text(), "send-invoice")
}

func TestBackTicksNoOtherRecords(t *testing.T) {
	b := openTab(t)
	shop := incident.New(t, "")
	recordExports(t, shop, 4)
	ann, _ := serve(t, shop.DB)
	b.open(ann + "?page=list&kind=job&state=waiting&name=export")
	evaluate[bool](b, `addEventListener("unload", () => {}), true`) // else the browser can keep the page as it is
	evaluate[bool](b, `document.querySelector("tbody [name=pick]").click(), true`)
	b.click("Cancel selected")
	b.fill("reason", "not needed")
	b.press("\r")
	b.await(`document.querySelector("#bulk h2").textContent === "Finished"`)

	evaluate[bool](b, "history.back(), true")
	for { // a script fails while the page is being replaced
		isBack, err := chromedp.Run(b.ctx, chromedp.Evaluate[bool](`document.readyState === "complete" && document.getElementById("selection") !== null`))
		require.NoError(t, b.ctx.Err())
		if err == nil && isBack {
			break
		}
		time.Sleep(50 * time.Millisecond)
	}
	assert.Equal(t, 5, evaluate[int](b, `document.querySelectorAll("tbody [name=pick]").length`))
	assert.Zero(t, evaluate[int](b, `document.querySelectorAll(":checked").length`))
}

func TestAnExpiredLoginIsNoOutage(t *testing.T) {
	b := openTab(t)
	for name, refusal := range map[string]http.Handler{"401": nil, "redirect": http.RedirectHandler("/login", http.StatusSeeOther)} {
		t.Run(name, func(t *testing.T) {
			defer b.lend(t)()
			var hasExpired atomic.Bool
			pages, err := console.New(incident.New(t, "").DB, console.Options{
				Timeout: time.Minute, Unauthenticated: refusal,
				Authenticate: func(*http.Request) (console.Operator, error) {
					if hasExpired.Load() {
						return console.Operator{}, errors.New("no session")
					}
					return console.Operator{Name: "ann", MayAct: true}, nil
				},
			})
			require.NoError(t, err)
			router := http.NewServeMux()
			router.Handle("/console", pages)
			router.HandleFunc("/login", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte("<p>Who are you?")) })
			server := httptest.NewServer(router)
			defer server.Close()

			b.open(server.URL + "/console")
			hasExpired.Store(true)
			b.await(`!document.getElementById("signed-out").hidden`)
			assert.Contains(t, evaluate[string](b, "document.body.innerText"), "Sign in again")
			assert.True(t, evaluate[bool](b, `document.getElementById("stale").hidden`))
			b.checkLook("signed-out")
			b.setLook(desktop, "light")

			hasExpired.Store(false)
			b.click("Retry all")
			hasExpired.Store(true)
			b.fill("reason", "repaired")
			b.press("\r")
			b.await(`!document.getElementById("bulk-signed-out").hidden`)
			hasExpired.Store(false)
			evaluate[bool](b, `document.getElementById("go").click(), true`)
			b.await(`document.querySelector("#bulk h2").textContent === "Finished"`)
			assert.Contains(t, b.text(), "Retried 3")
		})
	}
}
