package postgres_test

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tour"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func tables() string {
	var all []string
	for _, step := range postgres.Migrations() {
		for _, found := range regexp.MustCompile(`CREATE TABLE (\S+) \(\n`).FindAllStringSubmatch(step.SQL, -1) {
			all = append(all, found[1])
		}
	}
	return strings.Join(all, ", ")
}

// Every statement walks along an index, also in tables that the server has not analysed yet: what a
// statement costs does not grow with the tables.
func TestStatementsWalkAlongAnIndex(t *testing.T) {
	parallel(t)
	s := wiredTo(t, migratedDatabase(t, serverDSN(t)), &wire{}, "cache_describe", nil)
	tour.Take(t, s)
	statements := s.Statements()
	assert.Greater(t, len(statements), 50)
	conn, err := pgx.Connect(t.Context(), s.Pool().Config().ConnString())
	require.NoError(t, err)
	defer func() { require.NoError(t, conn.Close(t.Context())) }()
	for _, fill := range []string{
		"INSERT INTO countersign.owners SELECT i, i::text, 1, 5, 0, NULL, i + 1, 5 FROM generate_series(1, 5000) i",
		"INSERT INTO countersign.history SELECT i, p, 1, 1, '', 0 FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.snapshots SELECT i, 1, 1, 1, '', 0 FROM generate_series(1, 5000) i",
		"INSERT INTO countersign.inbox SELECT i, p::text, '', 1, 0 FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.outbox SELECT i, p::text, 1, '', NULL, 1, 1, '', 1, NULL, 0 FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.receipts SELECT i, p::text, p::text, 'applied', 1, 0, 1, 1, '', 0 FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.sequences SELECT i, 'other', i::text, 'log', 0, 0, 0, 0 FROM generate_series(1, 5000) i",
		"INSERT INTO countersign.events SELECT i, p, 'a', 1, 's' || p, 's', 's', 's', NULL, NULL, '1', 0 FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.event_tags SELECT i, 't', p FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.claims SELECT i, 'x', 's' || p, p::text::bytea, p FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.effect_receipts SELECT 'other', i::text, p::text, 'e', 'no_events', NULL, 0, 0, NULL, 0, 0, NULL FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.queues SELECT i, 'other', 0, i::text FROM generate_series(1, 5000) i",
		"INSERT INTO countersign.queue_triggers SELECT i, p::text, 0, 0, 0, NULL, NULL, NULL FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.schedules SELECT i, p::text, 't', '', NULL, NULL, '', 0, NULL, p::text, i FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.triggers SELECT 'other', i::text, p, NULL, '', 0 FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.occurrences SELECT i, p, 't', p, 0, 0, 0, 'k', '', '', '', 1, 0, NULL, 0, 0, NULL, 0, 0, NULL, NULL, NULL, NULL, NULL, p::text, i FROM generate_series(1, 5000) i, generate_series(1, 6) p",
		"INSERT INTO countersign.occurrence_ids SELECT i, p::text::bytea, p, '', '' FROM generate_series(1, 5000) i, generate_series(1, 6) p",
		"INSERT INTO countersign.relay_marks SELECT '', i, i, p::text FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.relay_leases SELECT i, '', i, 0, NULL, NULL, 0, NULL, 0, 0 FROM generate_series(1, 5000) i",
		"INSERT INTO countersign.parked_effects SELECT i, p::text, i, '', NULL, NULL, NULL FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.paged_checkpoints SELECT i::text, p::text, 1, 1, 1, 1, 1, 0 FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.checkpoint_pages SELECT i::text, p::text, p, '' FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.evidence SELECT i::text, NULL, i, '' FROM generate_series(1, 5000) i",
		"INSERT INTO countersign.dead_letters SELECT i::text, p::text, i::text, '', NULL, 0, NULL, 0, 0, 0, i, NULLIF(p % 2, 0), NULL, '', i::text FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.dead_letter_parts SELECT i::text, '1', p, '' FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.failed_attempts SELECT p::text, i::text, 1, NULL, 0, 0 FROM generate_series(1, 5000) i, generate_series(1, 3) p",
		"INSERT INTO countersign.refused_deliveries SELECT i::text, p::text, '', NULL, 0, '', 0, 0, 0, i FROM generate_series(1, 5000) i, generate_series(1, 3) p",
	} {
		_, err := conn.Exec(t.Context(), fill)
		require.NoError(t, err, fill)
	}
	for _, state := range []string{"SELECT 'as they are'", "ANALYSE " + tables()} {
		_, err := conn.Exec(t.Context(), state, pgx.QueryExecModeSimpleProtocol)
		require.NoError(t, err)
		for _, statement := range statements {
			// The others have few rows.
			assert.NotRegexp(t, `Seq Scan on (owners|history|snapshots|inbox|outbox|receipts|sequences|events|event_tags|claims|effect_receipts|queues|queue_triggers|triggers|occurrences|occurrence_ids|schedules|relay_marks|relay_leases|parked_effects|evidence|refused_deliveries|dead_letters|dead_letter_parts|failed_attempts|paged_checkpoints|checkpoint_pages)\b`,
				planOf(t, conn, statement), "%s: %s", state, statement)
		}
	}
}

// planOf returns the plan that the server keeps for all parameters.
func planOf(t *testing.T, conn *pgx.Conn, statement string) string {
	t.Helper()
	parameters := 0
	for _, found := range regexp.MustCompile(`\$(\d+)`).FindAllStringSubmatch(statement, -1) {
		var n int
		_, _ = fmt.Sscan(found[1], &n)
		parameters = max(parameters, n)
	}
	results, err := conn.PgConn().Exec(t.Context(), "SET plan_cache_mode = force_generic_plan; PREPARE one AS "+statement+"; "+explain("one", parameters)+"; DEALLOCATE one").ReadAll()
	require.NoError(t, err, statement)
	return lines(results[2])
}

// Plans that were made while the server knew that the tables are empty are given up.
func TestPlansOfEmptyTablesAreGivenUp(t *testing.T) {
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	require.NoError(t, adminExec(dsn, "VACUUM ANALYSE "+tables()))
	s, err := postgres.Open(t.Context(), setting(dsn, "pool_max_conns", "1"), &postgres.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	register(t, s)
	for i := range 1100 {
		event := eventlog.Event{Type: "named", Source: fmt.Sprint(i), Content: fmt.Appendf(nil, `{"name":"%d"}`, i)}
		_, err := s.AppendEvents(context.Background(), eventlog.AppendEvents{Sequence: eventlog.Log(shop), Events: []eventlog.Event{event}})
		require.NoError(t, err)
		_, err = s.ReadTail(t.Context(), eventlog.ReadTail{Sequence: eventlog.Log(shop), Filter: eventlog.Filter{Source: "0"}})
		require.NoError(t, err)
	}
	conn, err := s.Pool().Acquire(t.Context())
	require.NoError(t, err)
	defer conn.Release()
	rows, err := conn.Query(t.Context(), "SELECT name, cardinality(parameter_types) FROM pg_prepared_statements WHERE statement LIKE '%countersign%'")
	require.NoError(t, err)
	type prepared struct {
		Name       string
		Parameters int
	}
	all, err := pgx.CollectRows(rows, pgx.RowToStructByPos[prepared])
	require.NoError(t, err)
	require.NotEmpty(t, all)
	for _, one := range all {
		results, err := conn.Conn().PgConn().Exec(t.Context(), explain(one.Name, one.Parameters)).ReadAll()
		require.NoError(t, err)
		assert.NotRegexp(t, `Seq Scan on (events|claims)`, lines(results[0]))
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
