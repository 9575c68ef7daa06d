package postgres

import (
	"context"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

var _ driver.Sizer = database{}

// plainTables are the tables of the schema $1. A partitioned one has no size of its own.
const plainTables = `t.relnamespace = (SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = $1::text) AND t.relkind = 'r'`

// sizesQuery needs no privilege, and reads no row of the tables: the bytes are the lengths of their files.
//
// The running count of rows begins again at 0 after a crash, and on a standby. Until a vacuum or an analysis has corrected it, the
// planner's older figure can be the better one.
//
//nolint:misspell // SQL
const sizesQuery = `SELECT t.relname::text,
	CASE WHEN coalesce(pg_catalog.pg_stat_get_last_autoanalyze_time(t.oid), pg_catalog.pg_stat_get_last_analyze_time(t.oid),
		pg_catalog.pg_stat_get_last_autovacuum_time(t.oid), pg_catalog.pg_stat_get_last_vacuum_time(t.oid)) IS NULL
	THEN greatest(pg_catalog.pg_stat_get_live_tuples(t.oid), t.reltuples::bigint)
	ELSE pg_catalog.pg_stat_get_live_tuples(t.oid) END,
	coalesce(pg_catalog.pg_total_relation_size(t.oid), -1)
FROM pg_catalog.pg_class t WHERE t.relname = ANY ($2::text[]::name[]) AND ` + plainTables

// Sizes implements [driver.Sizer].
func (d database) Sizes(ctx context.Context, tables []*driver.Table) ([]driver.Size, error) {
	found := map[string]driver.Size{}
	err := d.s.read(ctx, func() *pgsql.Statement {
		return &pgsql.Statement{
			Text:  sizesQuery,
			Args:  []any{d.s.options.Schema, namesOfTables(tables)},
			Types: []driver.Type{driver.Text, driver.Integer, driver.Integer},
			OnRow: func(row []any) {
				found[row[0].(string)] = driver.Size{Rows: row[1].(int64), RowsEstimated: true, Bytes: row[2].(int64)}
			},
		}
	})
	if err != nil {
		return nil, err
	}
	sizes := make([]driver.Size, len(tables))
	for i, t := range tables {
		size, isKnown := found[t.Name]
		if !isKnown {
			size = driver.Size{Rows: inspect.Unknown, Bytes: inspect.Unknown}
		}
		sizes[i] = size
	}
	return sizes, nil
}

func namesOfTables(tables []*driver.Table) []string {
	names := make([]string, len(tables))
	for i, t := range tables {
		names[i] = t.Name
	}
	return names
}
