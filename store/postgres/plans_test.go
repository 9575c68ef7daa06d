package postgres_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/harness/tour"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
)

func tables() string { return tablesOf(postgres.Migrations()) }

func tablesOf(steps []postgres.Migration) string {
	var all []string
	for _, step := range steps {
		for _, found := range regexp.MustCompile(`CREATE TABLE (\S+) \(\n`).FindAllStringSubmatch(step.SQL, -1) {
			all = append(all, found[1])
		}
		all = slices.DeleteFunc(all, func(table string) bool { return strings.Contains(step.SQL, "DROP TABLE "+table+";") })
	}
	return strings.Join(all, ", ")
}

// The plans that a connection keeps read no whole table, although the server knew that all are empty when it made them.
func TestKeptPlansOfEmptyTablesUseIndexes(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	require.NoError(t, adminExec(dsn, "VACUUM ANALYSE "+tables()))
	dsn = setting(setting(dsn, "pool_max_conns", "1"), "plan_cache_mode", "force_generic_plan")
	s, err := postgres.Open(t.Context(), dsn, &postgres.Options{BusyTimeout: patience, PollOnly: true})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	tour.Take(t, s)
	inEachTransaction(t, s, func(ctx context.Context, tx *postgres.Tx, id string, _ func(string) string) {
		recordAndRead(ctx, t, tx, id)
	})

	conn, err := s.Pool().Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()
	rows, err := conn.Query(t.Context(), "SELECT name, cardinality(parameter_types), statement FROM pg_prepared_statements WHERE generic_plans > 0 AND statement = ANY ($1)", s.Statements())
	require.NoError(t, err)
	type prepared struct {
		Name       string
		Parameters int
		Statement  string
	}
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[prepared])
	require.NoError(t, err)
	require.Greater(t, len(all), 50)
	for _, one := range all {
		// The settings change no kept plan. They are for one that the server has dropped since, which the store would make in this way.
		results, err := conn.Conn().PgConn().Exec(t.Context(), "SELECT "+postgres.AllPlannerSettings+"; "+explain(one.Name, one.Parameters)).ReadAll()
		require.NoError(t, err)
		assert.NotRegexp(t, `Seq Scan|Incremental Sort|Sort Key: x(_\d+)?\.[^\n]*\n *-> +(Index|Bitmap)`, lines(results[1]), one.Statement)
	}
}

// recordAndRead makes requests whose statements differ from one kind of transaction to the next.
func recordAndRead(ctx context.Context, t *testing.T, tx *postgres.Tx, id string) {
	t.Helper()
	require.NoError(t, tx.Record(ctx, "ship", id, nil))
	_, err := tx.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: countersign.DefaultScope(), State: occurrence.Cancelled})
	require.NoError(t, err)
	require.NoError(t, tx.Record(ctx, "ship", id+" again", nil))
}

// inEachTransaction calls body twice in each kind of transaction that a user can have, and commits. ask runs a query for one text.
func inEachTransaction(t *testing.T, s *postgres.Store, body func(ctx context.Context, tx *postgres.Tx, id string, ask func(query string) string)) {
	t.Helper()
	ctx := t.Context()
	db := stdlib.OpenDBFromPool(s.Pool())
	defer func() { require.NoError(t, db.Close()) }()
	askPGX := func(tx pgx.Tx) func(string) string {
		return func(query string) (answer string) {
			require.NoError(t, tx.QueryRow(ctx, query).Scan(&answer))
			return answer
		}
	}
	askSQL := func(tx *sql.Tx) func(string) string {
		return func(query string) (answer string) {
			require.NoError(t, tx.QueryRowContext(ctx, query).Scan(&answer))
			return answer
		}
	}
	for range 2 {
		id := rand.Text()
		callers, err := db.BeginTx(ctx, nil)
		require.NoError(t, err)
		body(ctx, s.TxSQL(callers), id+"TxSQL", askSQL(callers))
		require.NoError(t, callers.Commit())
		require.NoError(t, pgx.BeginFunc(ctx, s.Pool(), func(tx pgx.Tx) error {
			body(ctx, s.Tx(tx), id+"Tx", askPGX(tx))
			return nil
		}))
		_, err = once.Do(ctx, s, sale(id+"InTx"), func(ctx context.Context, tx *postgres.Tx) (int, error) {
			body(ctx, tx, id+"InTx", askPGX(tx.PGX))
			return 0, nil
		})
		require.NoError(t, err)
		_, err = once.Do(ctx, s.OnSQL(db), sale(id+"OnSQL"), func(ctx context.Context, tx *postgres.SQLTx) (int, error) {
			body(ctx, tx.Tx, id+"OnSQL", askSQL(tx.SQL))
			return 0, nil
		})
		require.NoError(t, err)
	}
}

// The user's statements and deferred triggers are planned with the user's settings, also if the transaction has changed them.
func TestUsersKeepTheirPlannerSetting(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := openApplication(t, suiteDatabase(t, serverDSN(t)), postgres.Options{BusyTimeout: patience}).Store
	const all = `(SELECT string_agg(setting, ' ' ORDER BY name) FROM unnest('{enable_sort, enable_incremental_sort, enable_seqscan, jit,
		plan_cache_mode, max_parallel_workers_per_gather}'::text[]) name, current_setting(name) setting)`
	_, err := s.Pool().Exec(t.Context(), `CREATE TABLE countersign.wanted (settings text);
		CREATE FUNCTION countersign.compare() RETURNS trigger LANGUAGE plpgsql AS $$
			BEGIN ASSERT `+all+` = NEW.settings; RETURN NULL; END $$;
		CREATE CONSTRAINT TRIGGER compare AFTER INSERT ON countersign.wanted INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION countersign.compare()`)
	require.NoError(t, err)
	change := func(value string) string {
		return "SELECT set_config('enable_sort', '" + value + "', true) || set_config('enable_seqscan', '" + value + "', true) || set_config('jit', 'off', true)"
	}
	for _, last := range []string{"on", "off"} {
		inEachTransaction(t, s, func(ctx context.Context, tx *postgres.Tx, id string, ask func(string) string) {
			assert.Equal(t, "on", ask("SHOW enable_sort"))
			for _, value := range []string{"off", "on"} {
				ask(change(value))
				before := ask("SELECT " + all)
				recordAndRead(ctx, t, tx, id+value)
				assert.Equal(t, before, ask("SELECT "+all), id)
			}
			ask(change(last))
			ask("INSERT INTO countersign.wanted VALUES (" + all + ") RETURNING settings")
			recordAndRead(ctx, t, tx, id)
		})
	}
}

func explain(name string, parameters int) string {
	if parameters == 0 {
		return "EXPLAIN EXECUTE " + name
	}
	return fmt.Sprintf("EXPLAIN EXECUTE %s (%s)", name, strings.TrimSuffix(strings.Repeat("NULL, ", parameters), ", "))
}

func lines(r *pgconn.Result) string {
	var all []string
	for _, row := range r.Rows {
		all = append(all, string(row[0]))
	}
	return strings.Join(all, "\n")
}
