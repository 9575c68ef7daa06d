package sqlite_test

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

func TestClaimsForRemoteWorkers(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	backendtest.RemoteClaims(t, func(t *testing.T) (servers [2]backendtest.JobStore) {
		path := filepath.Join(t.TempDir(), "jobs.db")
		for i := range servers {
			s, err := sqlite.Open(t.Context(), path, &sqlite.Options{BusyTimeout: time.Minute})
			require.NoError(t, err)
			t.Cleanup(func() { _ = s.Close() })
			servers[i] = s
		}
		return servers
	})
}
