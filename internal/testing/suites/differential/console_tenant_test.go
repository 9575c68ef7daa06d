package differential

import (
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	web "github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/relay"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestConsoleOfOneTenantOnEachBackend(t *testing.T) {
	t.Parallel()
	for _, backend := range []string{"sqlite", "postgres", "mongo"} {
		t.Run(backend, func(t *testing.T) {
			db := openConsole(t, backend, &movedClock{time.Now()}).db
			invoice := occurrence.Define[string]("invoice", occurrence.JobOptions{})
			jobs := map[string]string{}
			for _, tenant := range []string{"acme", "zork"} {
				scope := countersign.Namespace{EventStore: "default", Name: tenant}.Scope()
				job, err := invoice.Record(t.Context(), db, "for-"+tenant, &occurrence.RecordOptions{Scope: scope, ID: "order-7"})
				require.NoError(t, err)
				jobs[tenant] = "job/" + job.ID
				mail := relay.Message{Kind: "mail-of-" + tenant, Key: "order-7", Tenant: tenant, Payload: []byte("1")}
				require.NoError(t, relay.Send(t.Context(), db, mail))
				pause := ops.Decision{Action: ops.Pause, Operator: "operator-of-" + tenant, Reason: "a test"}
				pause.Subject = countersign.NewSubject(countersign.TriggerSubject, "default", tenant, "invoice")
				_, err = ops.Do(t.Context(), db, pause)
				require.NoError(t, err)
			}
			incident.GiveUp(t, db, "zork-payments:order-7", incident.Exhausted)

			operator := web.Operator{Name: "ann", MayAct: true, MaySeePayloads: true, MayErase: true}
			handler, err := web.New(db, web.Options{
				Authenticate: func(*http.Request) (web.Operator, error) { return operator, nil },
				Tenant:       func(*http.Request) string { return "acme" },
				Timeout:      time.Minute,
			})
			require.NoError(t, err)
			send := func(method, query, form string) *httptest.ResponseRecorder {
				request := httptest.NewRequestWithContext(t.Context(), method, "/"+query, strings.NewReader(form))
				request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
				request.Header.Set("Sec-Fetch-Site", "same-origin")
				response := httptest.NewRecorder()
				handler.ServeHTTP(response, request)
				return response
			}
			for query, own := range map[string]string{
				"?page=overview":                       "mail-of-acme",
				"?page=list&kind=job&state=waiting":    "order-7",
				"?page=list&kind=effect&state=pending": "mail-of-acme",
				"?page=list&kind=delivery":             "",
				"?page=search&q=order-7":               "for-acme",
				"?page=audit":                          "operator-of-acme",
				"?page=erase&id=order-7&scan=yes":      "mail-of-acme",
			} {
				response := send(http.MethodGet, query, "")
				assert.Equal(t, http.StatusOK, response.Code, query)
				assert.Contains(t, response.Body.String(), own, query)
				assert.NotContains(t, response.Body.String(), "zork", query)
			}
			assert.Equal(t, http.StatusNotFound, send(http.MethodGet, "?page=story&subject="+jobs["zork"], "").Code)

			// The form for the tenant's own job is also sent with the other tenant's subject.
			preview := send(http.MethodGet, "?page=action&action=cancel&subject="+jobs["acme"], "").Body.String()
			target := regexp.MustCompile(`<form[^>]* action="(\?[^"]*)"`).FindStringSubmatch(preview)
			require.NotNil(t, target)
			seen := regexp.MustCompile(`name="seen" value="([^"]*)"`).FindStringSubmatch(preview)
			require.NotNil(t, seen)
			for tenant, state := range map[string]string{"acme": "cancelled", "zork": "waiting"} {
				query, err := url.ParseQuery(html.UnescapeString(target[1][1:]))
				require.NoError(t, err)
				query.Set("subject", jobs[tenant])
				send(http.MethodPost, "?"+query.Encode(), "reason=obsolete&seen="+seen[1])
				story, err := ops.Show(t.Context(), db, countersign.Subject(jobs[tenant]), ops.ShowOptions{})
				require.NoError(t, err)
				assert.Equal(t, state, story.Items[0].State, tenant)
			}
		})
	}
}
