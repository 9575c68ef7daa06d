package postgres_test

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
)

// The engine's tests cover the rules. This one shows that the server reports the snapshot, and that its scans end at their bounds.
func TestRelayBesideABackupSkipsDeletedEntries(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	const published = 300
	for _, kinds := range [][]string{nil, {"mail"}} {
		dsn := migratedDatabase(t, serverDSN(t))
		s, err := postgres.Open(t.Context(), setting(dsn, "pool_max_conns", "1"), &postgres.Options{BusyTimeout: patience, PollOnly: true})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, s.Close()) })
		backup, err := pgx.Connect(t.Context(), dsn)
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, backup.Close(context.Background())) })
		_, err = backup.Exec(t.Context(), "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
		require.NoError(t, err)
		skipWithoutForcedStatistics(t, backup)

		sendAndPublish(t, s, kinds, published)
		least := int64(math.MaxInt64) // some claims look at old entries again
		for deadline := time.Now().Add(patience); least > published/3; time.Sleep(50 * time.Millisecond) {
			require.True(t, time.Now().Before(deadline), "a claim has read at least %d entries", least)
			before := queueEntriesRead(t, s)
			sendAndPublish(t, s, kinds, 10)
			least = min(least, queueEntriesRead(t, s)-before)
		}
	}
}

func skipWithoutForcedStatistics(t *testing.T, conn *pgx.Conn) {
	var canForce bool
	require.NoError(t, conn.QueryRow(t.Context(), "SELECT to_regproc('pg_stat_force_next_flush') IS NOT NULL").Scan(&canForce))
	if !canForce {
		t.Skip("counting index entries needs Postgres 15")
	}
}

func queueEntriesRead(t *testing.T, s *postgres.Store) (n int64) {
	_, err := s.Pool().Exec(t.Context(), "SELECT pg_stat_force_next_flush()")
	require.NoError(t, err)
	const count = `SELECT (SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE indexrelname = 'owners_due')
		+ (SELECT sum(seq_tup_read) FROM pg_stat_user_tables WHERE relname = 'owners')`
	require.NoError(t, s.Pool().QueryRow(t.Context(), count).Scan(&n))
	return n
}

func sendAndPublish(t *testing.T, s *postgres.Store, kinds []string, count int) {
	messages := make([]relay.Message, count)
	for i := range messages {
		messages[i].Kind = "mail"
	}
	require.NoError(t, relay.Send(t.Context(), s, messages...))
	for count > 0 {
		request := relay.ClaimEffects{Relay: "r", Kinds: kinds, Owners: relay.MaxOwners, Lease: relay.MaxLease}
		claimed, err := s.ClaimEffects(t.Context(), request)
		require.NoError(t, err)
		require.NotEmpty(t, claimed)
		for _, c := range claimed {
			result := relay.Result{EffectID: c.Publications[0].Effect.ID, Outcome: durable.Applied}
			_, err := s.SettleEffects(t.Context(), relay.SettleEffects{Lease: c.Lease, Results: []relay.Result{result}})
			require.NoError(t, err)
			count--
		}
	}
}
