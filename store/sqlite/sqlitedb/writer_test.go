package sqlitedb_test

import (
	"database/sql"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	_ "modernc.org/sqlite"
)

// A long reader makes the log grow. It must not make every transaction wait, and the log must be small again afterwards.
func TestLogIsRestartedFromTimeToTime(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log.db")
	s, err := sqlitedb.Open(t.Context(), path, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	write := func(owner string) {
		_, err := s.CreateOwner(t.Context(), durable.CreateOwner{Owner: owner, Mode: durable.EventHistory})
		require.NoError(t, err)
	}
	logSize := func() int64 {
		info, err := os.Stat(path + "-wal")
		require.NoError(t, err)
		return info.Size()
	}
	const steadySize = 16 << 20
	reader, err := s.DB().BeginTx(t.Context(), &sql.TxOptions{ReadOnly: true})
	require.NoError(t, err)
	var n int
	require.NoError(t, reader.QueryRow("SELECT count(*) FROM countersign_inbox").Scan(&n))
	_, err = s.DB().Exec("CREATE TABLE large AS SELECT zeroblob(17 << 20)")
	require.NoError(t, err)

	s.LogIsLong()
	write("owner 1")
	assert.Greater(t, logSize(), int64(steadySize), "the reader still needs the log")
	assert.False(t, s.IsRestartDue(), "the next transaction must not wait for the reader again")

	require.NoError(t, reader.Rollback())
	s.LogIsLong()
	write("owner 2")
	assert.LessOrEqual(t, logSize(), int64(steadySize))
	var timeout string
	require.NoError(t, s.DB().QueryRow("PRAGMA busy_timeout").Scan(&timeout))
	assert.Equal(t, "5000", timeout)
}

// The store's own reads can take longer than the writer waits for other readers.
func TestOwnReadsDoNotKeepTheLogFromRestarting(t *testing.T) {
	path := filepath.Join(t.TempDir(), "log.db")
	synctest.Test(t, func(t *testing.T) {
		s, err := sqlitedb.Open(t.Context(), path, nil)
		require.NoError(t, err)
		defer func() { require.NoError(t, s.Close()) }()
		var running sync.WaitGroup
		endOfRead := make(chan struct{})
		running.Go(func() { assert.NoError(t, s.ReadUntil(t.Context(), endOfRead)) })
		synctest.Wait()
		_, err = s.DB().ExecContext(t.Context(), "CREATE TABLE large AS SELECT zeroblob(17 << 20)")
		require.NoError(t, err)

		s.LogIsLong()
		running.Go(func() {
			_, err := s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "owner", Mode: durable.EventHistory})
			assert.NoError(t, err)
		})
		synctest.Wait()
		close(endOfRead)
		running.Wait()

		info, err := os.Stat(path + "-wal")
		require.NoError(t, err)
		assert.LessOrEqual(t, info.Size(), int64(16<<20))
	})
}
