package sqlite_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

func TestOutboxOutage(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	backendtest.OutboxOutage(t, func(t *testing.T) (operator, relays store.Backend) {
		path := filepath.Join(t.TempDir(), "outbox.db")
		open := func() *sqlite.Store {
			s, err := sqlite.Open(t.Context(), path, &sqlite.Options{BusyTimeout: time.Minute})
			require.NoError(t, err)
			t.Cleanup(func() { _ = s.Close() })
			return s
		}
		return open(), open()
	})
}
