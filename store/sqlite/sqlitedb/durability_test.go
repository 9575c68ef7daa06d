//go:build unix

package sqlitedb

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newAsOnMacOS returns a store on a caller's handle that has the given setting.
func newAsOnMacOS(t *testing.T, fullfsync string) *Store {
	t.Helper()
	db, err := sql.Open(driverName, filepath.Join(t.TempDir(), "app.db")+"?_pragma=fullfsync("+fullfsync+")")
	require.NoError(t, err)
	t.Cleanup(func() { _ = db.Close() })
	require.NoError(t, Migrate(t.Context(), db, nil))
	s, err := New(t.Context(), db, nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	require.NoError(t, s.read(t.Context(), func(sess session) error { return s.checkFullFsync(t.Context(), sess) }))
	return s
}

func TestCallersCommitIsSafeOnlyAfterTheFlush(t *testing.T) {
	assert.Empty(t, newAsOnMacOS(t, "ON").flushDir, "SQLite flushes by itself")

	s := newAsOnMacOS(t, "OFF")
	require.FileExists(t, filepath.Join(s.flushDir, "app.db"))
	commit := func(owner string) durable.Committed {
		tx, err := s.DB().BeginTx(t.Context(), nil)
		require.NoError(t, err)
		joined := s.Tx(tx)
		result, err := joined.CommitOwner(t.Context(), durable.Commit{
			Owner: owner, Create: true, Inbox: durable.Inbox{ID: "1"}, State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1}),
		})
		require.NoError(t, err)
		require.NoError(t, tx.Commit())
		joined.Committed()
		return result
	}
	assert.True(t, commit("flushed").AckSafe())
	s.flushDir = filepath.Join(s.flushDir, "missing")
	assert.False(t, commit("not flushed").AckSafe())
}
