package sqlitedb_test

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"
)

// Readers that come and go keep SQLite from beginning its log anew, so the store
// does it from time to time; a reader of old pages makes it try again later.
func TestLogIsRestartedFromTimeToTime(t *testing.T) {
	s, err := sqlitedb.Open(t.Context(), filepath.Join(t.TempDir(), "log.db"), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	reader, err := s.DB().BeginTx(t.Context(), &sql.TxOptions{ReadOnly: true})
	require.NoError(t, err)
	var n int
	require.NoError(t, reader.QueryRow("SELECT count(*) FROM countersign_inbox").Scan(&n))

	s.LogIsLong()
	_, err = s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "owner 1", Mode: durable.EventHistory})
	require.NoError(t, err)
	assert.NotZero(t, s.Logged(), "the reader still needs the log")
	require.NoError(t, reader.Rollback())
	_, err = s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "owner 2", Mode: durable.EventHistory})
	require.NoError(t, err)
	assert.Less(t, s.Logged(), 100, "only what was written since")
	var timeout string
	require.NoError(t, s.DB().QueryRow("PRAGMA busy_timeout").Scan(&timeout))
	assert.Equal(t, "5000", timeout)
}
