package app_test

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var mail = occurrence.Define[string]("mail", occurrence.JobOptions{})

func ignoreMail(context.Context, string, occurrence.Claimed) error { return nil }

var nowhere = relay.PublisherFunc(func(context.Context, relay.Publication) error { return nil })

// newStoreWithClock returns a store whose time only moves with the clock.
func newStoreWithClock(t *testing.T) (db store.Backend, clock *countersigntest.Database[*memory.Store]) {
	clock = countersigntest.Memory(t)
	return clock.Open(), clock
}

func newStore(t *testing.T) *memory.Store {
	db := memory.New()
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

// start runs a service. stop stops it, and returns the result of Run.
func start(t *testing.T, service *app.Service) (stop func() error) {
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- service.Run(ctx) }()
	stop = sync.OnceValue(func() error {
		cancel()
		return <-ended
	})
	t.Cleanup(func() { _ = stop() })
	return stop
}

// newServer returns a server on a free port, and a function that waits until it listens.
func newServer(handler http.Handler) (_ *http.Server, url func() string) {
	addresses := make(chan string, 1)
	server := &http.Server{Addr: "127.0.0.1:0", Handler: handler} //nolint:gosec // the service sets the timeout
	server.BaseContext = func(l net.Listener) context.Context {
		addresses <- "http://" + l.Addr().String()
		return context.Background()
	}
	return server, sync.OnceValue(func() string { return <-addresses })
}

// get returns the status of a request, or 0 if it gets no response.
func get(ctx context.Context, url string) int {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return 0
	}
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return 0
	}
	defer response.Body.Close()
	_, _ = io.Copy(io.Discard, response.Body)
	return response.StatusCode
}

// A journal keeps the warnings of package app, each as a line.
type journal struct {
	mu    sync.Mutex
	lines []string
}

func (j *journal) Write(line []byte) (int, error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if strings.Contains(string(line), `msg="app: `) {
		j.lines = append(j.lines, string(line))
	}
	return len(line), nil
}

func (j *journal) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(j, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (j *journal) warnings() []string {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.lines)
}

// requireOne checks that there is one warning, and that it has all the phrases.
func (j *journal) requireOne(t *testing.T, phrases ...string) {
	t.Helper()
	warnings := j.warnings()
	require.Len(t, warnings, 1)
	for _, phrase := range phrases {
		assert.Contains(t, warnings[0], phrase)
	}
}
