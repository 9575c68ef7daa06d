package postgres

import (
	"context"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// oldestSnapshot finds the transaction id from which on the server keeps the deleted rows of this database. Every role can read these
// columns. A standby's feedback has no database, and a vacuum keeps no rows. An id that is still young means that little is written.
const oldestSnapshot = `SELECT id::text::bigint FROM (
	SELECT backend_xmin id FROM pg_catalog.pg_stat_activity
	WHERE (datname IS NULL OR datname = pg_catalog.current_database()) AND pid NOT IN (SELECT pid FROM pg_catalog.pg_stat_progress_vacuum)
	UNION ALL SELECT xmin FROM pg_catalog.pg_replication_slots) held
WHERE pg_catalog.age(id) > 8 ORDER BY pg_catalog.age(id) DESC LIMIT 1`

// OldestSnapshot returns a number that stays the same as long as one snapshot keeps the server from removing deleted rows, or 0 if
// none does. The engine looks for this method.
func (d database) OldestSnapshot(ctx context.Context) (id int64, err error) {
	err = d.s.read(ctx, func() *pgsql.Statement {
		return &pgsql.Statement{Text: oldestSnapshot, Types: []driver.Type{driver.Integer}, OnRow: func(row []any) { id = row[0].(int64) }}
	})
	return id, err
}
