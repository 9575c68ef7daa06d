package browser_test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// hangLimit only guards against a hang.
const hangLimit = 5 * time.Minute

// A tab is a browser with one tab. Its test fails after a violation of the content security policy, an exception or a dialog.
type tab struct {
	t   *testing.T
	ctx context.Context

	mu         sync.Mutex
	complaints []string
}

func openTab(t *testing.T) *tab {
	t.Helper()
	name := os.Getenv("COUNTERSIGN_TEST_BROWSER")
	if name == "" {
		t.Skip("it needs a browser: run make test-browser")
	}
	program, err := exec.LookPath(name)
	require.NoError(t, err, "install Chromium, or name it with make test-browser CHROMIUM=…")
	limit := hangLimit
	if *axe != "" || *screenshots != "" || *picture != "" { // each page then takes several times as long
		limit *= 6
	}
	ctx, stop := context.WithTimeout(context.Background(), limit)
	t.Cleanup(stop)
	ctx, stop = chromedp.NewExecAllocator(ctx, slices.Concat(chromedp.DefaultExecAllocatorOptions[:], []chromedp.ExecAllocatorOption{
		chromedp.ExecPath(program),
		chromedp.Flag("no-sandbox", os.Getuid() == 0), // as root, it does not start otherwise
		chromedp.Flag("disable-background-networking", true),
		chromedp.Flag("disable-component-update", true),
		chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("host-resolver-rules", "MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"), // it reaches no other host
		chromedp.Flag("hide-scrollbars", true),
		chromedp.DisableGPU,
	})...)
	t.Cleanup(stop)
	b := &tab{t: t}
	b.ctx, stop = chromedp.NewContext(ctx, chromedp.WithListener(b.listen))
	t.Cleanup(stop)
	t.Cleanup(func() { assert.Empty(t, b.takeComplaints()) })
	b.do(chromedp.EmulateViewport(1360, 860))
	return b
}

func (b *tab) listen(event any) {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch e := event.(type) {
	case *log.EventEntryAdded:
		if e.Entry.Source != "network" && e.Entry.Level == "error" { // the network's errors are statuses such as 403
			b.complaints = append(b.complaints, e.Entry.Text)
		}
	case *runtime.EventExceptionThrown:
		b.complaints = append(b.complaints, e.ExceptionDetails.Text+" "+e.ExceptionDetails.Exception.Description)
	case *page.EventJavascriptDialogOpening:
		b.complaints = append(b.complaints, "a dialog: "+e.Message)
	}
}

func (b *tab) takeComplaints() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	complaints := b.complaints
	b.complaints = nil
	return complaints
}

func (b *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	require.NoError(b.t, chromedp.Do(b.ctx, steps...))
}

// navigate does something that loads a page, and returns its status.
func (b *tab) navigate(step chromedp.Action[chromedp.Void]) int {
	b.t.Helper()
	res, err := chromedp.RunResponse(b.ctx, step)
	require.NoError(b.t, err)
	assert.Zero(b.t, evaluate[int](b, `document.querySelectorAll("main img, main script").length`), "stored text has become markup")
	return int(res.Status)
}

func (b *tab) open(url string) int {
	b.t.Helper()
	return b.navigate(chromedp.Navigate(url))
}

// click clicks with the mouse on the first link or button whose text begins so.
func (b *tab) click(text string) int {
	b.t.Helper()
	return b.navigate(b.mouseClick(text))
}

func (b *tab) mouseClick(text string) chromedp.Action[chromedp.Void] {
	b.t.Helper()
	at := evaluate[[]float64](b, `(() => {
		const all = [...document.querySelectorAll("main a, main button"), ...document.querySelectorAll("a")];
		const wanted = `+strconv.Quote(text)+`;
		const target = all.find((e) => e.textContent === wanted) ?? all.find((e) => e.textContent.startsWith(wanted));
		target?.scrollIntoView({block: "nearest", inline: "nearest"});
		const box = target?.getClientRects()[0];
		return box ? [box.x + box.width / 2, box.y + box.height / 2] : [];
	})()`)
	if len(at) == 0 {
		require.FailNow(b.t, "nothing to click: "+text, b.text())
	}
	return chromedp.MouseClickXY(at[0], at[1])
}

func (b *tab) fill(field, text string) {
	b.t.Helper()
	evaluate[bool](b, fmt.Sprintf(`document.querySelector("input[name=%s]").select(), true`, field))
	b.press(text)
}

// submit types into a field, and presses Enter.
func (b *tab) submit(field, text string) int {
	b.t.Helper()
	b.fill(field, text)
	return b.navigate(chromedp.KeyEvent("\r"))
}

func (b *tab) press(keys string) {
	b.t.Helper()
	b.do(chromedp.KeyEvent(keys))
}

func (b *tab) text() string {
	b.t.Helper()
	return evaluate[string](b, `document.querySelector("main").innerText.replace(/\s+/g, " ")`)
}

// await returns when an expression is true.
func (b *tab) await(expression string) {
	b.t.Helper()
	for !evaluate[bool](b, "Boolean("+expression+")") {
		time.Sleep(50 * time.Millisecond)
	}
}

func (b *tab) setScripts(areOn bool) {
	b.t.Helper()
	_, err := chromedp.Call(b.ctx, emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: !areOn})
	require.NoError(b.t, err)
}

// setLook chooses the width of the screen, and "light" or "dark".
func (b *tab) setLook(width int64, scheme string) {
	b.t.Helper()
	b.do(chromedp.EmulateViewport(width, 860))
	_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: scheme}}, //nolint:misspell // a name of CSS
	})
	require.NoError(b.t, err)
}

func evaluate[T any](b *tab, expression string) T {
	b.t.Helper()
	value, err := chromedp.Run(b.ctx, chromedp.Evaluate[T](expression))
	require.NoError(b.t, err, expression)
	return value
}

// lend lets a subtest use the tab, until it calls the result.
func (b *tab) lend(t *testing.T) (giveBack func()) {
	owner := b.t
	b.t = t
	return func() { b.t = owner }
}
