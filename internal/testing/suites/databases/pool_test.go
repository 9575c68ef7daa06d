package databases_test

import (
	"context"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// startupWarnings runs a service until it has checked its options, and returns the warnings of package app.
func startupWarnings(t *testing.T, db store.Backend, concurrency int, hasAPI bool) (warnings []string) {
	var log strings.Builder
	service := app.New(db, app.Options{
		Keep:   app.Forever,
		Worker: occurrence.WorkerOptions{Concurrency: concurrency},
		Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	newServer := func() *http.Server {
		return &http.Server{Addr: "127.0.0.1:0", ReadHeaderTimeout: patience, BaseContext: func(net.Listener) context.Context {
			stop()
			return context.Background()
		}}
	}
	service.ServeAdmin(newServer())
	if hasAPI {
		service.Serve(newServer())
	}
	require.NoError(t, service.Run(ctx))
	for line := range strings.Lines(log.String()) {
		if strings.Contains(line, `msg="app: `) {
			warnings = append(warnings, line)
		}
	}
	return warnings
}

func TestDefaultPoolIsNotReported(t *testing.T) {
	t.Parallel()
	assert.Empty(t, startupWarnings(t, reuse.Postgres(t).Open(), 0, true))
}

func TestSmallPoolIsReported(t *testing.T) {
	t.Parallel()
	small := store.Wrap(onPostgres(t, 4))
	assert.Empty(t, startupWarnings(t, small, 3, false))
	for _, warnings := range [][]string{startupWarnings(t, small, 0, false), startupWarnings(t, small, 3, true)} {
		require.Len(t, warnings, 1)
		assert.Contains(t, warnings[0], "pool_max_conns")
		assert.Contains(t, warnings[0], "connections=4")
	}
	assert.Empty(t, startupWarnings(t, store.Wrap(onPostgres(t, 10)), 0, true))
}
