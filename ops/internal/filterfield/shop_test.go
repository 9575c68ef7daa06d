package filterfield_test

import (
	"context"
	"errors"
	"fmt"
	"html"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/command"
	"github.com/countersign/countersign/ops/console"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/require"
)

const (
	mailOfAcme        = "trigger/default/acme/mail"
	countOfCurrentTab = `aria-current="page">[^<]*<span class="count [^"]*">([^<]*)<`
)

// jobs fail one a day, from the first of March on.
var jobs = []struct {
	id, kind, tenant string
	err              error
}{
	{"a", "mail", "acme", occurrence.Never(errors.New("timeout"))},
	{"b", "mail", "zeta", occurrence.Never(errors.New("refused"))},
	{"c", "bill", "zeta", occurrence.Never(errors.New("timeout"))},
	{"d", "bill", "acme", occurrence.Never(errors.New("refused"))},
	{"e", "mail", "acme", occurrence.Never(errors.New("timeout"))},
	{"f", "mail", "acme", errors.New("timeout")},
	{"g", "bill", "zeta", errors.New("timeout")},
}

func march(day int) time.Time { return time.Date(2026, time.March, day, 0, 0, 0, 0, time.UTC) }

func scopeOf(tenant string) countersign.Scope {
	return countersign.Namespace{EventStore: "default", Name: tenant}.Scope()
}

// jobsIn returns the ids of the jobs whose subjects are in a text.
func jobsIn(text string) (ids []string) {
	for _, job := range jobs {
		if strings.Contains(text, occurrence.ID(scopeOf(job.tenant), job.kind, job.id)) {
			ids = append(ids, job.id)
		}
	}
	return ids
}

// A shop is a store that has the jobs, with its console and its CLI. The shop is also the store's clock.
type shop struct {
	*testing.T
	now     time.Time
	medium  *memory.Medium
	db      *memory.Store
	console http.Handler
}

func newShop(t *testing.T) *shop {
	t.Setenv("COUNTERSIGN_DATABASE", "shop")
	s := &shop{T: t, now: march(1), medium: memory.NewMedium()}
	s.db = s.open()
	t.Cleanup(func() { require.NoError(t, s.db.Close()) })
	logger := slog.New(slog.DiscardHandler)
	options := occurrence.JobOptions{Backoff: func(int) time.Duration { return 72 * time.Hour }}
	for n, job := range jobs {
		s.now = march(n + 1).Add(time.Hour)
		kind := occurrence.Define[int](job.kind, options)
		worker := occurrence.NewWorker(s.db, scopeOf(job.tenant), occurrence.WorkerOptions{Logger: logger})
		kind.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return job.err })
		_, err := kind.Record(t.Context(), s.db, n, &occurrence.RecordOptions{ID: job.id, Scope: scopeOf(job.tenant)})
		require.NoError(t, err)
		_, err = worker.RunDue(t.Context())
		require.NoError(t, err)
	}
	asAnn := func(*http.Request) (console.Operator, error) {
		return console.Operator{Name: "ann", MayAct: true, MaySeePayloads: true}, nil
	}
	var err error
	s.console, err = console.New(s.db, console.Options{Authenticate: asAnn, Logger: logger, Timeout: time.Minute})
	require.NoError(t, err)
	return s
}

func (s *shop) Now() time.Time { return s.now }

func (s *shop) open() *memory.Store { return memory.OpenWith(s.medium, &memory.Options{Clock: s}) }

func (s *shop) list(f ops.Filter) []string {
	page, err := ops.List(s.Context(), s.db, f)
	require.NoError(s, err)
	return jobsIn(fmt.Sprint(page.Items))
}

// changedJobs returns the ids of the jobs in the audit log.
func (s *shop) changedJobs() []string {
	page, err := s.db.ListActs(s.Context(), audit.ListActs{})
	require.NoError(s, err)
	return jobsIn(fmt.Sprint(page.Acts))
}

func (s *shop) try(args ...string) (exitCode int, output string) {
	open := func(context.Context, command.Request) (command.Backend, error) { return s.open(), nil }
	var out strings.Builder
	exitCode = command.Run(s.Context(), command.Program{Name: "shopctl", Open: open}, args, nil, &out, &out)
	return exitCode, out.String()
}

func (s *shop) run(args ...string) string {
	s.Helper()
	code, output := s.try(args...)
	require.Zero(s, code, "%q\n%s", args, output)
	return output
}

func (s *shop) serve(method, link string, form url.Values) *httptest.ResponseRecorder {
	const origin = "http://shop.example"
	req := httptest.NewRequestWithContext(s.Context(), method, origin+"/"+link, strings.NewReader(form.Encode()))
	req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	req.Header.Set("Origin", origin)
	res := httptest.NewRecorder()
	s.console.ServeHTTP(res, req)
	return res
}

func (s *shop) send(method, link string, form url.Values) string {
	s.Helper()
	res := s.serve(method, link, form)
	require.Equal(s, http.StatusOK, res.Code, link)
	return res.Body.String()
}

func (s *shop) get(link string) string {
	s.Helper()
	return s.send(http.MethodGet, link, nil)
}

// confirm sends the form of a bulk action's preview.
func (s *shop) confirm(preview string) {
	s.Helper()
	form := url.Values{"reason": {"repaired"}, "progress": s.find(preview, `name="progress" value="([^"]*)"`)}
	s.send(http.MethodPost, s.find(preview, `id="bulk" method="post" action="([^"]*)"`)[0], form)
}

// find returns the first group of each match in a page. There must be a match.
func (s *shop) find(page, pattern string) (found []string) {
	s.Helper()
	for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(page, -1) {
		found = append(found, html.UnescapeString(match[1]))
	}
	require.NotEmpty(s, found, "the page has no %s", pattern)
	return found
}
