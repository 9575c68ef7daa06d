package mongo_test

import (
	"sync"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// In this layout, the row of a worker is in the common partition, and its jobs are in those of their tenants.
func TestAbsentWorkerIsExpiredInTheShardedLayout(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	ctx := t.Context()
	server := serverDatabases(t)
	d := databasesOn(t, server.uri)
	d.isSharded = true
	t.Cleanup(func() {
		server.mu.Lock()
		defer server.mu.Unlock()
		server.all = append(server.all, d.all...) // to be dropped
	})
	db, err := mongo.Open(ctx, d.uri, &mongo.Options{Database: d.take(t), BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { assert.NoError(t, db.Close()) }()
	workers, _ := port.WorkersOf(db)
	attend := func(scope countersign.Scope, worker, stream string) registry.Attendance {
		a := registry.Attendance{Scope: scope, Worker: worker, ID: stream}
		require.NoError(t, workers.Attend(ctx, a))
		return a
	}
	begin := func(tenant countersign.Namespace, worker string) {
		_, err := occurrence.Define[int](worker, occurrence.JobOptions{}).Record(ctx, db, 1, &occurrence.RecordOptions{Scope: tenant.Scope()})
		require.NoError(t, err)
		claimed, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: tenant.Scope(), Worker: worker, Lease: occurrence.MaxLease})
		require.NoError(t, err)
		require.Len(t, claimed, 1)
	}
	eu := countersign.Namespace{EventStore: "shop", Name: "eu"}
	us := countersign.Namespace{EventStore: "shop", Name: "us"}
	all := countersign.Scope{EventStore: "shop"}

	dropped := attend(eu.Scope(), "dropped", "1")
	_, err = db.DropNamespace(ctx, eu)
	require.NoError(t, err)
	begin(eu, "dropped")

	broken := attend(all, "w", "1")
	open := attend(all, "w", "2")
	require.NoError(t, workers.Confirm(ctx, []registry.Attendance{broken, open}))
	begin(eu, "w")
	begin(us, "w")
	var expiring sync.WaitGroup
	var leases [3]int
	for i, a := range []registry.Attendance{dropped, broken, open} {
		expiring.Go(func() {
			var err error
			leases[i], err = workers.ExpireAbsent(ctx, a)
			assert.NoError(t, err)
		})
	}
	expiring.Wait()
	assert.Zero(t, leases[0])
	assert.ElementsMatch(t, []int{0, 2}, leases[1:], "the last stream to depart ends the leases")
}
