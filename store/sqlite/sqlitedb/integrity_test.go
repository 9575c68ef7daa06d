package sqlitedb_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestVerifyFindsADamagedIndex(t *testing.T) {
	const index = "countersign_occurrences_agenda"
	const unknownCollation = `CREATE TABLE names (name TEXT); CREATE INDEX by_name ON names (name); PRAGMA writable_schema = ON;
		UPDATE sqlite_schema SET sql = 'CREATE INDEX by_name ON names (name COLLATE german)' WHERE name = 'by_name'`
	mail := occurrence.Define[string]("mail", occurrence.JobOptions{})
	for _, usersTables := range []string{"CREATE TABLE names (name TEXT)", unknownCollation} {
		path := filepath.Join(t.TempDir(), "shop.db")
		var size, page int
		enqueueAndCopy := func(statements string) []byte {
			s, err := sqlitedb.Open(t.Context(), path, nil)
			require.NoError(t, err)
			_, err = mail.Record(t.Context(), s, "", nil)
			require.NoError(t, err)
			const query = "SELECT page_size, rootpage - 1 FROM pragma_page_size, sqlite_schema WHERE name = ?"
			require.NoError(t, s.DB().QueryRow(query, index).Scan(&size, &page))
			_, err = s.DB().Exec(statements)
			require.NoError(t, err)
			require.NoError(t, s.Close())
			content, err := os.ReadFile(path)
			require.NoError(t, err)
			return content
		}
		verify := func(content []byte) []storeadmin.Violation {
			backup := filepath.Join(t.TempDir(), "backup.db")
			require.NoError(t, os.WriteFile(backup, content, 0o600))
			s, err := sqlitedb.Open(t.Context(), backup+"?mode=ro", nil)
			require.NoError(t, err)
			defer s.Close()
			found, err := storeadmin.Verify(t.Context(), s.Store, nil)
			require.NoError(t, err)
			return found
		}
		older, newer := enqueueAndCopy("SELECT 1"), enqueueAndCopy(usersTables)
		assert.Empty(t, verify(newer))

		for _, wrongPage := range [][]byte{older[page*size:], make([]byte, size)} {
			copy(newer[page*size:][:size], wrongPage)
			found := verify(newer)
			require.NotEmpty(t, found)
			assert.Equal(t, "file_damaged", found[0].Rule)
		}
	}
}
