package console_test

import (
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestNewRefusesWhatCannotWork(t *testing.T) {
	anybody := func(*http.Request) (console.Operator, error) { return console.Operator{Name: "ann"}, nil }
	for field, o := range map[string]console.Options{
		"Authenticate": {},
		"Timeout":      {Authenticate: anybody, Timeout: -1},
		"MaxAge":       {Authenticate: anybody, MaxAge: -1},
	} {
		handler, err := console.New(memory.New(), o)
		require.ErrorIs(t, err, countersign.ErrMalformed)
		assert.ErrorContains(t, err, field)
		assert.Nil(t, handler)
	}
	_, err := console.New(nil, console.Options{Authenticate: anybody})
	require.ErrorIs(t, err, countersign.ErrMalformed)
}

func TestConsoleWorksWhereverItIsMounted(t *testing.T) {
	at := func(pattern string, h http.Handler) http.Handler {
		mux := http.NewServeMux()
		mux.Handle(pattern, h)
		return mux
	}
	proxied := func(t *testing.T, h http.Handler) http.Handler {
		inner := httptest.NewServer(at("/internal/", h))
		t.Cleanup(inner.Close)
		target, err := url.Parse(inner.URL + "/internal/")
		require.NoError(t, err)
		return at("/outer/", http.StripPrefix("/outer/", &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
			r.SetURL(target)
			r.SetXForwarded()
		}}))
	}
	for _, c := range []struct {
		name, path string
		mount      func(*testing.T, http.Handler) http.Handler
	}{
		{"a subtree", "/admin/jobs/", func(_ *testing.T, h http.Handler) http.Handler { return at("/admin/jobs/", h) }},
		{"one path", "/admin/audit", func(_ *testing.T, h http.Handler) http.Handler { return at("/admin/audit", h) }},
		{"StripPrefix", "/admin/jobs", func(_ *testing.T, h http.Handler) http.Handler {
			return at("/admin/jobs/", http.StripPrefix("/admin/jobs", h))
		}},
		{"StripPrefix with a slash", "/a/", func(_ *testing.T, h http.Handler) http.Handler { return at("/a/", http.StripPrefix("/a/", h)) }},
		{"a proxy that changes path and host", "/outer/", proxied},
	} {
		t.Run(c.name, func(t *testing.T) {
			shop := incident.New(t, "")
			ann := newClient(t, shop.DB, "ann")
			ann.handler = c.mount(t, ann.handler)
			overview := ann.get(c.path)
			for _, match := range linkPattern.FindAllStringSubmatch(overview.html, -1) {
				assert.Equal(t, http.StatusOK, overview.get(strings.ReplaceAll(match[1], "&amp;", "&")).status, match[1])
			}
			done := overview.click("send-invoice order-1").click("Retry").submit("reason", "there is room again")
			assert.Contains(t, done.text(), "Retried by ann: there is room again")
			assert.Equal(t, overview.url.Path, done.url.Path)
		})
	}
}

func TestEveryLinkLeadsToASafePage(t *testing.T) {
	tier.Slow(t)
	shop := incident.New(t, `/../?a=b&c#<img src=x onerror="alert(1)"> %2F+`+"\u202e\n\x1b")
	before := exportOf(t, shop)
	kinds := map[string]bool{}
	for _, p := range newClient(t, shop.DB, "ann").crawl("", "?page=search&q=order") {
		require.Equal(t, http.StatusOK, p.status, "%s: %s", p.url, p.text())
		assert.Equal(t, "shop.example", p.url.Host)
		assert.Contains(t, p.header.Get("Content-Security-Policy"), "default-src 'none'; script-src 'self'; style-src 'self';")
		assert.Equal(t, "nosniff", p.header.Get("X-Content-Type-Options"))
		if p.url.Query().Has("file") {
			continue
		}
		kinds[p.url.Query().Get("page")] = true
		assert.Equal(t, "no-store", p.header.Get("Cache-Control"))
		for _, forbidden := range []string{"<img src=x", "\u202e", "\x1b", "\xff", "<style", " style=", "<script>", "ZgotmplZ"} {
			require.NotContains(t, p.main(), forbidden, p.url.String())
		}
	}
	assert.Equal(t, map[string]bool{"": true, "overview": true, "processes": true, "storage": true, "named-limits": true, "list": true, "search": true, "story": true, "action": true, "bulk": true, "audit": true}, kinds)
	assert.Equal(t, before, exportOf(t, shop), "GET changes nothing")
}

func exportOf(t *testing.T, shop *incident.Shop) string {
	t.Helper()
	var export strings.Builder
	require.NoError(t, storeadmin.Export(t.Context(), shop.DB.Store, &export))
	return export.String()
}

func TestOddIDsStayTextAndCanBeFound(t *testing.T) {
	for mark, shown := range map[string]string{
		"/a/../b":            "/a/../b",
		" 100% + more":       " 100% + more",
		`"><b>&amp;</b>`:     `"><b>&amp;</b>`,
		"\r\n\tx":            `\r\n\tx`,
		"\u202egpj.\u200bx":  `\u202egpj.\u200bx`,
		" הזמנה":             " הזמנה",
		"?page=audit#top;x=": "?page=audit#top;x=",
	} {
		t.Run(shown, func(t *testing.T) {
			shop := incident.New(t, mark)
			story := newClient(t, shop.DB, "ann").search(shop.OrderID(incident.Parked)).click("order-6" + shown).click("order-6" + shown + " confirm")
			assert.Contains(t, story.text(), "no template for")
			done := story.click("Skip").submit("reason", "not needed")
			assert.Contains(t, done.text(), "Skipped by ann")
		})
	}
}

func TestAdapterKeepsTheConsole(t *testing.T) {
	shop := incident.New(t, "")
	ann := newClient(t, adapter.Of(shop.DB), "ann")
	assert.Contains(t, ann.get("").text(), "it is not known how work has ended")
	kinds := map[string]bool{}
	for _, p := range ann.crawl("", "?page=search&q=order-1") {
		if p.status == http.StatusOK {
			kinds[p.url.Query().Get("page")] = true
			continue
		}
		assert.Equal(t, http.StatusNotImplemented, p.status, "%s: %s", p.url, p.text())
	}
	for _, kind := range []string{"", "overview", "list", "search", "story", "action", "bulk", "audit"} {
		assert.True(t, kinds[kind], kind)
	}
}
