package sqlstore

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
)

// SQLite goes on after a failed statement, so only the txn keeps such a request from committing.
func TestRequestFailsIfItsBodyDropsAnError(t *testing.T) {
	const insert = `INSERT INTO event_stores (name, last_number) VALUES ($1, 0)`
	number := func(n *int) []any { return []any{n} }
	for name, slip := range map[string]func(*txn){
		"of a write": func(t *txn) { _ = t.exec(insert, nil) },
		"of a query": func(t *txn) { _, _ = query(t, number, `SELECT missing FROM store`) },
		"of a scan":  func(t *txn) { _, _ = queryRow(t, number, `SELECT 'no number'`) },
		"that has ended the transaction": func(t *txn) {
			_ = t.exec(`INSERT OR ROLLBACK INTO event_stores (name, last_number) VALUES (NULL, 0)`)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, err := Open(t.Context(), filepath.Join(t.TempDir(), "store.db"), nil)
			require.NoError(t, err)
			defer s.Close()

			err = s.write(t.Context(), nil, func(err error) error { return err }, func(t *txn) error {
				_ = t.exec(insert, "before")
				slip(t)
				_, _ = query(t, number, `SELECT 1`)
				_ = t.exec(insert, "after")
				return nil
			})
			assert.ErrorIs(t, err, countersign.ErrRetryable)
			var rows int
			require.NoError(t, s.db.QueryRowContext(t.Context(), `SELECT count(*) FROM event_stores`).Scan(&rows))
			assert.Zero(t, rows)

			err = s.read(t.Context(), nil, func(t *txn) error {
				slip(t)
				return countersign.ErrRefused // as if the record were missing
			})
			assert.ErrorIs(t, err, countersign.ErrRetryable)
		})
	}
}
