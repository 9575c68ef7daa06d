package console_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/ops/console"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var sameOrigin = http.Header{"Sec-Fetch-Site": {"same-origin"}}

func TestEveryRouteChecksTheOperator(t *testing.T) {
	tier.Slow(t)
	shop := incident.New(t, "")
	before := exportOf(t, shop)
	forms := 0
	for _, p := range newClient(t, shop.DB, "ann").crawl("", "?page=unknown", "?file=unknown", "?page=search&q=order") {
		for _, user := range []string{"stranger", "nobody"} {
			refused := p.as(user).get("")
			require.Equal(t, http.StatusUnauthorized, refused.status, p.url)
			require.True(t, strings.HasPrefix(refused.html, "Sign in"), refused.html)
			require.NotContains(t, refused.html, "expired")
		}
		if !formPattern.MatchString(p.html) {
			continue
		}
		forms++
		isList := p.url.Query().Get("page") == "list" // a reader gets it without its form
		action, fields := p.form("reason", "why not", "evidence", "ch_1")
		assert.Equal(t, http.StatusUnauthorized, p.as("stranger").send(http.MethodPost, action, fields, sameOrigin).status)
		assert.Equal(t, http.StatusForbidden, p.as("reader").send(http.MethodPost, action, fields, sameOrigin).status)
		if isList {
			assert.NotContains(t, p.as("reader").get("").html, `method="post"`)
		} else {
			assert.Equal(t, http.StatusForbidden, p.as("reader").get("").status)
		}
		assert.Equal(t, http.StatusMethodNotAllowed, p.send(http.MethodPut, action, fields, sameOrigin).status)
		p.get(action + "&" + fields.Encode())
	}
	assert.Greater(t, forms, 20)
	assert.Equal(t, before, exportOf(t, shop))
}

func TestUnauthenticatedCanAskForAPassword(t *testing.T) {
	stranger := newClient(t, incident.New(t, "").DB, "stranger")
	stranger.handler = newConsole(t, incident.New(t, "").DB, console.Options{Unauthenticated: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("WWW-Authenticate", "Basic")
		w.WriteHeader(http.StatusUnauthorized)
	})})
	asked := stranger.get("")
	assert.Equal(t, "Basic", asked.header.Get("WWW-Authenticate"))
	assert.Empty(t, asked.html)
}

func TestChangesMustComeFromTheSameOrigin(t *testing.T) {
	for _, c := range []struct {
		name   string
		header http.Header
		isDone bool
	}{
		{"no header", nil, false},
		{"another site", http.Header{"Sec-Fetch-Site": {"cross-site"}, "Origin": {"http://shop.example"}}, false},
		{"a sibling", http.Header{"Sec-Fetch-Site": {"same-site"}}, false},
		{"another origin", http.Header{"Origin": {"http://other.example"}}, false},
		{"another port", http.Header{"Origin": {"http://shop.example:81"}}, false},
		{"a hidden origin", http.Header{"Origin": {"null"}}, false},
		{"another origin through a proxy", http.Header{"Origin": {"http://other.example"}, "X-Forwarded-Host": {"ops.example"}}, false},
		{"a proxy that drops the port", http.Header{"Origin": {"http://ops.example:8080"}, "X-Forwarded-Host": {"ops.example"}}, false},
		{"a proxy that keeps the port", http.Header{"Origin": {"http://ops.example:8080"}, "X-Forwarded-Host": {"ops.example:8080"}}, true},
		{"HTTPS through a proxy", http.Header{"Sec-Fetch-Site": {"same-origin"}, "Origin": {"https://ops.example"}}, true},
		{"HTTP", http.Header{"Origin": {"http://shop.example"}}, true},
		{"HTTP through proxies", http.Header{"Origin": {"http://ops.example"}, "X-Forwarded-Host": {"ops.example, inner"}}, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			shop := incident.New(t, "")
			list := newClient(t, shop.DB, "ann").get("?page=list&kind=job")
			for _, button := range []string{"Retry", "Retry all"} {
				before := exportOf(t, shop)
				action, fields := list.click(button).form("reason", "repaired")
				answer := list.send(http.MethodPost, action, fields, c.header)
				assert.Equal(t, c.isDone, answer.status != http.StatusForbidden, answer.text())
				assert.Equal(t, c.isDone, before != exportOf(t, shop))
			}
		})
	}
}

func TestPayloadsNeedTheirRight(t *testing.T) {
	tier.Slow(t)
	shop := incident.New(t, "")
	ann := newClient(t, shop.DB, "ann")
	start := []string{"", "?page=search&q=order"}
	var all strings.Builder
	for _, p := range ann.crawl(start...) {
		all.WriteString(p.text())
	}
	for _, before := range []string{`"card":"`, `"charged `, "blocked card ", "invoice for card ", "charging card ", "no template for ", "no account for card "} {
		assert.True(t, strings.Contains(all.String(), before+incident.Secret), "ann sees %s", before)
	}

	for _, user := range []string{"blind", "reader"} {
		for _, p := range ann.as(user).crawl(start...) {
			require.Equal(t, http.StatusOK, p.status, "%s is offered %s", user, p.url)
			require.NotContains(t, p.html, incident.Secret, p.url.String())
		}
		assert.Contains(t, ann.as(user).search(incident.Secret).text(), "Nothing is called")
	}
	story := ann.as("reader").search("order-1").click("send-invoice order-1").text()
	assert.Contains(t, story, "payload hidden from you")
	assert.Contains(t, story, "The error is hidden from you")
}
