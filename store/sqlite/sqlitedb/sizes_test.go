package sqlitedb_test

import (
	"database/sql"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func openForSizes(t *testing.T) (*sqlitedb.Store, func() ops.Storage) {
	s, err := sqlitedb.Open(t.Context(), filepath.Join(t.TempDir(), "sizes.db"), nil)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	return s, func() ops.Storage {
		storage, err := ops.ReadStorage(t.Context(), s)
		require.NoError(t, err)
		return storage
	}
}

func TestSizesAgreeWithThoseOfAllPages(t *testing.T) {
	s, read := openForSizes(t)
	const fill = `WITH RECURSIVE n (i) AS (SELECT ?1 UNION ALL SELECT i + 1 FROM n WHERE i < ?2)
		INSERT INTO countersign_answers (handler, message_id, body_sum, refused, answer, answered_at)
		SELECT 'h', i * 7919 % 100003, zeroblob(32), 0, zeroblob(i * 37 % ?3), 0 FROM n`
	grow := func(first, last, longest int) (got ops.RecordKind, wantBytes int64) {
		_, err := s.DB().Exec(fill, first, last, longest)
		require.NoError(t, err)
		const pages = "SELECT sum(pgsize) FROM dbstat WHERE name IN ('countersign_answers', 'countersign_message_ids')"
		require.NoError(t, s.DB().QueryRow(pages).Scan(&wantBytes))
		return read().Kinds[0], wantBytes
	}
	small, bytes := grow(1, 150, 13_000) // with overflow pages
	assert.Equal(t, ops.RecordKind{Name: "answers", Rows: 150, Bytes: bytes, Retention: "no_pass"}, small)

	large, bytes := grow(151, 20_000, 200)
	assert.True(t, large.RowsEstimated && large.BytesEstimated)
	assert.InEpsilon(t, 20_000, large.Rows, 0.15)
	assert.InEpsilon(t, bytes, large.Bytes, 0.15)
}

func TestOldReaderIsFound(t *testing.T) {
	s, read := openForSizes(t)
	write := func(statement string) {
		_, err := s.DB().Exec(statement)
		require.NoError(t, err)
	}
	reader, err := s.DB().BeginTx(t.Context(), &sql.TxOptions{ReadOnly: true})
	require.NoError(t, err)
	var n int
	require.NoError(t, reader.QueryRow("SELECT count(*) FROM countersign_inbox").Scan(&n))
	assert.Nil(t, read().OldSnapshot, "nothing has been written")

	write("CREATE TABLE files AS SELECT zeroblob(34000000) AS content")
	old := read().OldSnapshot
	require.NotNil(t, old)
	assert.Equal(t, "reader", old.Holder)
	assert.Greater(t, old.LogBytes, int64(34_000_000))

	require.NoError(t, reader.Rollback())
	assert.NotNil(t, read().OldSnapshot, "looking makes no checkpoint")
	write("INSERT INTO files VALUES (x'00')")
	assert.Nil(t, read().OldSnapshot, "the file is as long as before")
}
