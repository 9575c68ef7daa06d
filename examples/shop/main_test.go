package main

import (
	"context"
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// A stopper is a log that stops the shop as soon as it runs.
type stopper context.CancelFunc

func (stop stopper) Write(line []byte) (int, error) {
	if strings.Contains(string(line), "the service is running") {
		stop()
	}
	return len(line), nil
}

func TestShopStartsAndStopsInEachRole(t *testing.T) {
	t.Chdir(t.TempDir())
	t.Setenv("API_ADDRESS", "localhost:0")
	t.Setenv("ADMIN_ADDRESS", "localhost:0")
	t.Setenv("CONSOLE_PASSWORD", "secret")
	defer slog.SetDefault(slog.Default())
	for _, role := range []string{"", "web", "worker"} {
		t.Setenv("ROLE", role)
		ctx, stop := context.WithCancel(t.Context())
		slog.SetDefault(slog.New(slog.NewTextHandler(stopper(stop), nil)))
		require.NoError(t, run(ctx), role)
		require.Error(t, ctx.Err())
	}
}
