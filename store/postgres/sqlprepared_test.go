package postgres_test

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var allModes = []string{"cache_statement", "cache_describe", "describe_exec", "exec", "simple_protocol"}

// onOneConnection runs a test in each of pgx's modes, with a table of its own.
func onOneConnection(t *testing.T, test func(t *testing.T, pool *pgxpool.Pool, db *sql.DB)) {
	for _, mode := range allModes {
		t.Run(mode, func(t *testing.T) {
			pool := callersPool(t, setting(inMode(serverDSN(t), mode), "pool_max_conns", "1"))
			db := postgres.OpenDB(pool)
			defer db.Close()
			require.NoError(t, errorOf(db.ExecContext(t.Context(), "CREATE TEMP TABLE notes (n int, doc jsonb, raw bytea)")))
			test(t, pool, db)
		})
	}
}

func TestPreparedStatementKnowsTheTypesOfItsParameters(t *testing.T) {
	parallel(t)
	onOneConnection(t, func(t *testing.T, _ *pgxpool.Pool, db *sql.DB) {
		insert, err := db.PrepareContext(t.Context(), "INSERT INTO notes VALUES ($1, $2, $3) RETURNING concat_ws('|', n, doc, raw)")
		require.NoError(t, err)
		defer insert.Close()
		for want, args := range map[string][]any{
			`1|{"a": "it's"}|\x005c27`: {1, []byte(`{"a":"it's"}`), []byte("\x00\\'")},
			`-2|{"b": 2}|\x`:           {sql.NullInt64{Int64: -2, Valid: true}, map[string]int{"b": 2}, []byte{}},
			``:                         {sql.NullInt64{}, nil, []byte(nil)},
		} {
			var got string
			require.NoError(t, insert.QueryRowContext(t.Context(), args...).Scan(&got))
			assert.Equal(t, want, got)
			require.NoError(t, errorOf(insert.ExecContext(t.Context(), args...)))
		}
	})
}

func TestPreparedStatementSendsATimeLikeAnyOtherStatement(t *testing.T) {
	parallel(t)
	onOneConnection(t, func(t *testing.T, _ *pgxpool.Pool, db *sql.DB) {
		const text = "SELECT concat_ws('|', $1::timestamp, $2::date)"
		at := time.Date(2026, time.June, 1, 1, 30, 0, 0, time.FixedZone("", 2*60*60))
		query, err := db.PrepareContext(t.Context(), text)
		require.NoError(t, err)
		defer query.Close()
		var want, got string
		require.NoError(t, db.QueryRowContext(t.Context(), text, at, at).Scan(&want))
		require.NoError(t, query.QueryRowContext(t.Context(), at, at).Scan(&got))
		assert.Equal(t, want, got)
	})
}

func TestPreparedStatementFollowsItsTable(t *testing.T) {
	parallel(t)
	onOneConnection(t, func(t *testing.T, pool *pgxpool.Pool, db *sql.DB) {
		ctx := t.Context()
		query, err := db.PrepareContext(ctx, "SELECT * FROM notes LIMIT $1; -- all columns")
		require.NoError(t, err)
		defer query.Close()
		requireColumns := func(query *sql.Stmt, want int) {
			t.Helper()
			rows, err := query.QueryContext(ctx, 1)
			require.NoError(t, err)
			defer rows.Close()
			columns, err := rows.Columns()
			require.NoError(t, err)
			require.Len(t, columns, want)
		}
		requireColumns(query, 3)

		require.NoError(t, errorOf(pool.Exec(ctx, "ALTER TABLE notes ADD a int")))
		requireColumns(query, 4)

		for _, end := range []func(*sql.Tx) error{(*sql.Tx).Rollback, (*sql.Tx).Commit} {
			tx, err := db.BeginTx(ctx, nil)
			require.NoError(t, err)
			defer tx.Rollback()
			inTx := tx.StmtContext(ctx, query)
			requireColumns(inTx, 4)
			require.NoError(t, errorOf(tx.ExecContext(ctx, "SELECT ';'; /* next */ alter table notes add b int")))
			requireColumns(inTx, 5)
			require.NoError(t, end(tx))
		}
		requireColumns(query, 5)
	})
}

func TestOpenDBChecksPreparedStatements(t *testing.T) {
	parallel(t)
	db := postgres.OpenDB(callersPool(t, serverDSN(t)))
	defer db.Close()
	for range 2 {
		require.ErrorAs(t, errorOf(db.PrepareContext(t.Context(), "SELECT FROM nowhere")), new(*pgconn.PgError))
		double, err := db.PrepareContext(t.Context(), "SELECT 2 * $1::int")
		require.NoError(t, err)
		var n int
		require.NoError(t, double.QueryRowContext(t.Context(), 21).Scan(&n))
		assert.Equal(t, 42, n)
		require.ErrorContains(t, errorOf(double.ExecContext(t.Context())), "expected 1 arguments")
		require.NoError(t, double.Close())
	}
}

// The pool stands for another process: the handle sees none of its statements.
func TestPreparedStatementFollowsTheTypeOfAColumn(t *testing.T) {
	parallel(t)
	onOneConnection(t, func(t *testing.T, pool *pgxpool.Pool, db *sql.DB) {
		ctx := t.Context()
		noon := time.Date(2026, time.June, 1, 12, 0, 0, 0, time.UTC)
		for _, c := range []struct {
			from, to      string
			before, after any
			want          string
		}{
			{"int", "numeric", 2, 2.75, "2.75"},
			{"int", "bigint", 2, int64(1) << 40, "1099511627776"},
			{"int", "text", "7", "007", "007"},
			{"real", "numeric", 0.5, 1.23456789012, "1.23456789012"},
			{"date", "timestamp", noon, noon, "2026-06-01 12:00:00"},
			{"int[]", "numeric[]", []int{2}, []float64{2.75}, "{2.75}"},
			{"bytea", "jsonb", []byte("{}"), []byte(`{"a":1}`), `{"a": 1}`},
		} {
			require.NoError(t, errorOf(pool.Exec(ctx, "DROP TABLE notes; CREATE TEMP TABLE notes (v "+c.from+")")))
			insert, err := db.PrepareContext(ctx, "INSERT INTO notes VALUES ($1) RETURNING v::text -- "+c.from+c.to)
			require.NoError(t, err)
			var got string
			require.NoError(t, insert.QueryRowContext(ctx, c.before).Scan(&got))
			require.NoError(t, errorOf(pool.Exec(ctx, "ALTER TABLE notes ALTER v TYPE "+c.to+" USING NULL")))

			tx, err := db.BeginTx(ctx, nil) // where a failed statement can't be repeated
			require.NoError(t, err)
			assert.NoError(t, tx.StmtContext(ctx, insert).QueryRowContext(ctx, c.after).Scan(&got), c.to) //nolint:sqlclosecheck // with the transaction
			assert.Equal(t, c.want, got)
			require.NoError(t, tx.Rollback())
			require.NoError(t, insert.Close())
		}
	})
}

func TestPreparedStatementFollowsTheSchemaOfEachTenant(t *testing.T) {
	parallel(t)
	dsn := tenantsDatabase(t)
	for _, mode := range allModes {
		t.Run(mode, func(t *testing.T) { testTenantsTakeTurns(t, inMode(dsn, mode)) })
	}
}

func TestPgBouncerKeepsThePreparedStatementsOfTenantsApart(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := tenantsDatabase(t)
	for mode, settings := range map[string]string{"cache_describe": byRoundRobin, "cache_statement": withTracking} {
		t.Run(mode, func(t *testing.T) { testTenantsTakeTurns(t, inMode(ownPooler(t, dsn, settings), mode)) })
	}
}

// tenantsDatabase has the schemas tenant0 and tenant1, each with an enum of its own.
func tenantsDatabase(t *testing.T) string {
	dsn := emptyDatabase(t, serverDSN(t))
	pool := callersPool(t, dsn)
	for n := range 2 {
		require.NoError(t, errorOf(pool.Exec(t.Context(), fmt.Sprintf(`CREATE SCHEMA tenant%d; SET LOCAL search_path = tenant%[1]d;
CREATE TYPE state AS ENUM ('open'); CREATE TABLE orders (state state, scan bytea)`, n))))
	}
	return dsn
}

func testTenantsTakeTurns(t *testing.T, dsn string) {
	pool := callersPool(t, setting(dsn, "pool_max_conns", "1"))
	db := postgres.OpenDB(pool)
	defer db.Close()
	insertOrder := func(ctx context.Context, tenant int, scan any) (state string, err error) {
		tx, err := db.BeginTx(ctx, nil)
		require.NoError(t, err)
		defer tx.Rollback()
		require.NoError(t, errorOf(tx.ExecContext(ctx, fmt.Sprint("SET LOCAL search_path = tenant", tenant))))
		insert, err := tx.PrepareContext(ctx, "INSERT INTO orders VALUES ($1, $2) RETURNING state")
		require.NoError(t, err)
		defer insert.Close()
		err = insert.QueryRowContext(ctx, "open", scan).Scan(&state)
		return state, err
	}
	for _, scan := range []any{nil, []byte{1}} { // without types, and with them
		for n := range 4 {
			state, err := insertOrder(t.Context(), n%2, scan)
			if assert.NoError(t, err) {
				assert.Equal(t, "open", state)
			}
		}
	}
}

type colour string

// The settings change the text of results, but not their binary format.
func TestPreparedStatementSendsAndReadsValuesLikePGX(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	ctx := t.Context()
	pool := callersPool(t, setting(serverDSN(t), "pool_max_conns", "1"))
	own, reference := postgres.OpenDB(pool), stdlib.OpenDBFromPool(pool)
	defer own.Close()
	defer reference.Close()
	read := func(db *sql.DB, text string, arg any) (value any) {
		query, err := db.PrepareContext(ctx, text)
		require.NoError(t, err)
		defer query.Close()
		require.NoError(t, query.QueryRowContext(ctx, arg).Scan(&value), "%s with %v", text, arg)
		return value
	}
	at := time.Date(2026, time.June, 1, 1, 30, 0, 999_999_999, time.FixedZone("", 2*60*60+30))
	times := []any{
		at, &at, sql.NullTime{Time: at, Valid: true}, (*time.Time)(nil), time.Time{}, "infinity",
		at.AddDate(-3000, 0, 0), at.AddDate(10_000, 0, 0), at.In(time.FixedZone("", -20*60*60)),
	}
	floats := []any{1.0 / 3, float32(0.1), 7, 1e21, math.Inf(-1), sql.NullFloat64{}}
	arguments := map[string][]any{
		"timestamptz": times, "timestamp": times, "date": times, "time": {at},
		"real": floats, "float8": floats, "numeric": floats,
		"bigint":   {math.MinInt32, uint8(7), new(7), 2.75, "7", time.Second},
		"bool":     {true, false},
		"text":     {"", `it's \`, colour("red"), new(colour("red")), time.March, []byte("a"), pgtype.Text{}},
		"jsonb":    {`{"a": 1}`, colour("1"), true, 7, at},
		"bytea":    {[]byte{0}, `\x00`},
		"interval": {time.Second, pgtype.Interval{Days: 1, Valid: true}},
		"uuid":     {[16]byte{1}, pgtype.UUID{Valid: true}},
	}
	for _, settings := range []string{
		"SET TimeZone = 'Asia/Kolkata'",
		"SET DateStyle = 'German'; SET extra_float_digits = 0; SET bytea_output = 'escape'",
	} {
		require.NoError(t, errorOf(pool.Exec(ctx, settings)))
		for name, args := range arguments {
			for _, text := range []string{"SELECT $1::" + name, "SELECT $1::" + name + "::text"} {
				for _, arg := range args {
					assert.Equal(t, read(reference, text, arg), read(own, text, arg), "%s with %v", text, arg)
				}
			}
		}
	}
}
