package main

import (
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestMigrateFinishesAndRepeatsTheBackfill(t *testing.T) {
	file := migratedFile(t)
	db, err := sqlite.Open(t.Context(), file, nil)
	require.NoError(t, err)
	require.NoError(t, occurrence.RecordFollowUp(t.Context(), db, "mail", "1", nil))
	require.NoError(t, db.Close())
	requireHidden := func() {
		t.Helper()
		code, out, _ := runCommand(t, "", "verify", file)
		require.Equal(t, exitFound, code)
		require.Contains(t, out, "countersign migrate -backfill")
	}
	const hide = "UPDATE countersign_occurrences SET event_store = NULL, wake_at = NULL;"

	// Somebody has run the printed SQL, and nothing else.
	execSQLite(t, file, hide+"DELETE FROM countersign_store WHERE name = 'backfill'")
	succeed(t, "migrate", "-dry-run", file)
	requireHidden()
	assert.Contains(t, succeed(t, "migrate", file), "up to date")
	succeed(t, "verify", file)

	// A forgotten process has written since.
	execSQLite(t, file, hide)
	succeed(t, "migrate", file)
	code, _, _ := runCommand(t, "", "migrate", "-backfill", "-dry-run", file)
	assert.NotZero(t, code)
	requireHidden()
	succeed(t, "migrate", "-backfill", file)
	succeed(t, "verify", file)
}
