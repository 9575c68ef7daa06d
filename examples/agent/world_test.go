package main

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	allTools     = []string{"read-log", "read-metrics", "roll-back", "save-report"}
	eachTurnOnce = map[int]int{1: 1, 2: 1, 3: 1, 4: 1}
)

// skipUnlessThorough skips a test that takes many seconds.
func skipUnlessThorough(t *testing.T) {
	t.Helper()
	if os.Getenv("COUNTERSIGN_TEST_THOROUGH") != "1" {
		t.Skip("rare: make thorough runs it")
	}
}

// A world has a service, its database and a provider.
type world struct {
	*countersigntest.Database[*sqlite.Store]
	*service
	t        testing.TB
	provider *provider
	faults   map[string]http.HandlerFunc // by path; each answers in place of the provider
}

func newWorld(t testing.TB) *world { return newWorldOn(t, sqlitetest.New(t)) }

func newWorldOn(t testing.TB, database *countersigntest.Database[*sqlite.Store]) *world {
	w := &world{Database: database, t: t, provider: newProvider(), faults: map[string]http.HandlerFunc{}}
	w.service = w.newProcess(app.Both)
	return w
}

func (w *world) newProcess(role app.Role) *service {
	s, err := newService(w.t.Context(), w.Open(), client{http: &http.Client{Transport: w}}, role)
	require.NoError(w.t, err)
	return s
}

// RoundTrip calls the provider without a socket, so that it also works in a synctest bubble.
func (w *world) RoundTrip(r *http.Request) (*http.Response, error) {
	response := httptest.NewRecorder()
	if fault := w.faults[r.URL.Path]; fault != nil {
		fault(response, r)
	} else {
		w.provider.ServeHTTP(response, r)
	}
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return response.Result(), nil
}

func answerWith(status int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Retry-After", "60")
		http.Error(w, "not today", status)
	}
}

// slowDown lets each request for a path take some time, and counts those that have begun.
func (w *world) slowDown(path string, delay time.Duration) *atomic.Int32 {
	var begun atomic.Int32
	w.faults[path] = func(out http.ResponseWriter, r *http.Request) {
		begun.Add(1)
		w.provider.ServeHTTP(out, r)
		select {
		case <-time.After(delay):
		case <-r.Context().Done():
		}
	}
	return &begun
}

// runInBackground returns a function that shuts the process down gracefully.
func (w *world) runInBackground(s *service) (shutDown func()) {
	ctx, cancel := context.WithCancel(w.t.Context())
	var running sync.WaitGroup
	running.Go(func() { assert.NoError(w.t, s.Run(ctx)) })
	w.t.Cleanup(running.Wait)
	return func() {
		cancel()
		running.Wait()
	}
}

func (w *world) request(user, method, path, body string) (status int) {
	response := httptest.NewRecorder()
	server := w.newServer("", func(*http.Request) string { return user })
	server.Handler.ServeHTTP(response, httptest.NewRequest(method, path, strings.NewReader(body)))
	return response.Code
}

// put sends a request about demoRun.
func (w *world) put(path string) (status int) {
	return w.request("ann", http.MethodPut, "/runs/1"+path, demoPrompt)
}

func (w *world) mustPut(path string) {
	w.t.Helper()
	require.Equal(w.t, http.StatusNoContent, w.put(path))
}

func (w *world) progress() Progress {
	progress, err := w.readProgress(w.t.Context(), demoRun, 0)
	require.NoError(w.t, err)
	return progress
}

// propose runs the agent until it waits for an approval, and returns the id of that call.
func (w *world) propose() string {
	w.t.Helper()
	w.mustPut("")
	w.RunFlows(w.Worker)
	ids := w.column("SELECT call_id FROM transcript WHERE approval = 'pending'")
	require.Len(w.t, ids, 1)
	return ids[0]
}

func (w *world) approveAndFinish() {
	w.t.Helper()
	w.mustPut("/approved/" + w.propose())
	w.FinishFlows(w.Worker)
}

func (w *world) storedState() string { return w.column("SELECT state FROM runs")[0] }

func (w *world) outputOf(tool string) string {
	return w.column("SELECT text FROM transcript WHERE tool = ?", tool)[0]
}

func (w *world) column(query string, args ...any) (values []string) {
	rows, err := w.db.DB().Query(query, args...)
	require.NoError(w.t, err)
	defer rows.Close()
	for rows.Next() {
		var value string
		require.NoError(w.t, rows.Scan(&value))
		values = append(values, value)
	}
	require.NoError(w.t, rows.Err())
	return values
}
