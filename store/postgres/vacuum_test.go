package postgres_test

import (
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The step with the settings for vacuum runs while a transaction writes to every table, and keeps what an operator has set.
func TestVacuumSettingsDisturbNobody(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	const step = 11
	dsn := emptyDatabase(t, serverDSN(t))
	steps := postgres.Migrations()
	for _, earlier := range steps[:step-1] {
		require.NoError(t, adminExec(dsn, earlier.SQL))
	}
	require.NoError(t, adminExec(dsn,
		"ALTER TABLE countersign.occurrences SET (autovacuum_vacuum_scale_factor = 0.5, fillfactor = 80)",
		"ALTER TABLE countersign.relay_marks SET (vacuum_truncate = on, vacuum_index_cleanup = auto)"))
	writer, err := connectAdmin(t.Context(), dsn)
	require.NoError(t, err)
	defer func() { require.NoError(t, writer.Close(t.Context())) }()
	require.NoError(t, execAll(t.Context(), writer, []string{"BEGIN", "LOCK TABLE " + tablesOf(steps[:step]) + " IN ROW EXCLUSIVE MODE"}))

	require.NoError(t, adminExec(dsn, "SET lock_timeout = '10s'", steps[step-1].SQL))

	for table, want := range map[string][]string{
		"occurrences":    {"autovacuum_vacuum_scale_factor=0.5", "fillfactor=80", "vacuum_index_cleanup=on"},
		"relay_marks":    {"autovacuum_vacuum_scale_factor=0.02", "vacuum_truncate=on", "vacuum_index_cleanup=auto"},
		"outbox":         {"autovacuum_vacuum_scale_factor=0.02", "vacuum_index_cleanup=on"},
		"queue_triggers": {"fillfactor=50", "vacuum_truncate=off"},
		"answers":        nil,
	} {
		var got []string
		require.NoError(t, adminQuery(dsn, &got, "SELECT reloptions FROM pg_class WHERE oid = $1::regclass", "countersign."+table))
		assert.ElementsMatch(t, want, got, table)
	}
}
