package mongo_test

import (
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/require"
)

// In this layout, the row of a worker is in another partition than its jobs.
func TestClaimsForRemoteWorkersInTheShardedLayout(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	server := serverDatabases(t)
	d := databasesOn(t, server.uri)
	d.isSharded = true
	t.Cleanup(func() {
		server.mu.Lock()
		defer server.mu.Unlock()
		server.all = append(server.all, d.all...) // to be dropped
	})
	backendtest.RemoteClaims(t, func(t *testing.T) (servers [2]backendtest.JobStore) {
		o := &mongo.Options{Database: d.take(t), BusyTimeout: patience, Clock: countersign.SystemClock{}}
		for i := range servers {
			s, err := mongo.Open(t.Context(), d.uri, o)
			require.NoError(t, err)
			t.Cleanup(func() { _ = s.Close() })
			servers[i] = s
		}
		return servers
	})
}
