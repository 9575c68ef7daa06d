package endtoend

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
)

func TestClusterHandlesEachAcknowledgedOrderOnce(t *testing.T) {
	// Messages come in waves, so that there is work for each fault on a machine of any speed.
	const (
		messages = 5_000
		wave     = 250
	)
	pair := clusters.StartPostgres(t)
	pair.Primary.Exec("CREATE TABLE orders (id text)") // no unique key hides a second row
	b := startBroker(t)
	startService(t, pair.DSN(), b.url) // this one must live through the failover
	b.publish(wave)
	b.awaitBacklog(0)
	kills := 0
	runWithKills := func(until uint64) {
		for b.published < until {
			kill := startService(t, pair.DSN(), b.url)
			b.publish(wave)
			b.awaitBacklog(wave / 5)
			kill()
			kills++
		}
	}
	runWithKills(messages / 2)

	// A session that ends while it waits for the standby leaves a commit that only the primary has.
	// Repetitions and redeliveries then find its answer.
	pair.Cut()
	b.publish(wave)
	enough := b.deliveries() + 4*concurrency
	clusters.Await(t, "deliveries without a standby", func() bool {
		pair.Primary.Exec("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'")
		return b.deliveries() >= enough
	})
	undone := pair.Primary.Count("orders") - pair.Standby.Count("orders")
	require.Positive(t, undone, "the failover must undo commits")
	pair.Primary.Crash()
	pair.Promote()
	db, err := postgres.Open(t.Context(), pair.DSN(), nil)
	require.NoError(t, err)
	defer db.Close()
	requireHandledOnce(t, db, b.gone())
	b.awaitBacklog(wave / 5)

	runWithKills(messages)
	b.awaitBacklog(0)
	acknowledged := b.gone()
	require.Len(t, acknowledged, messages)
	requireHandledOnce(t, db, acknowledged)
	violations, err := storeadmin.Verify(t.Context(), db.Store, nil)
	require.NoError(t, err)
	require.Empty(t, violations)
	t.Logf("%d messages, %d deliveries, %d kills, %d commits undone by the failover", messages, b.deliveries(), kills, undone)
}

// requireHandledOnce checks that each of the orders has one row and one job.
func requireHandledOnce(t *testing.T, db *postgres.Store, ids []string) {
	t.Helper()
	for what, query := range map[string]string{
		"row": "SELECT id FROM orders",
		"job": "SELECT idempotency_id FROM countersign.occurrences WHERE trigger_id = 'send-invoice'",
	} {
		rows, err := db.Pool().Query(t.Context(), query)
		require.NoError(t, err)
		stored, err := pgx.CollectRows(rows, pgx.RowTo[string])
		require.NoError(t, err)
		counts := map[string]int{}
		for _, id := range stored {
			counts[id]++
		}
		wrong := map[string]int{}
		for _, id := range ids {
			if counts[id] != 1 {
				wrong[id] = counts[id]
			}
		}
		require.Empty(t, wrong, "orders that have left the broker without exactly one %s", what)
	}
}
