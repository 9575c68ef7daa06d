package postgres_test

import (
	"context"
	"slices"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/storetest"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func partition(t *testing.T, dsn, pattern string) (partitioned []string) {
	t.Helper()
	require.NoError(t, adminExec(dsn, backendtest.PartitionByHash(postgres.DefaultSchema, pattern)))
	require.NoError(t, adminQuery(dsn, &partitioned, "SELECT array_agg(relname::text) FROM pg_class WHERE relkind = 'p'"))
	return partitioned
}

func TestStatementsOnPartitions(t *testing.T) {
	parallel(t)
	ctx := t.Context()
	dsn := migratedDatabase(t, serverDSN(t))
	require.Len(t, partition(t, dsn, "^store$"), 1)
	s, err := open(ctx, setting(dsn, "log_parameter_max_length_on_error", "512")) // so errors have a context
	require.NoError(t, err)
	defer s.Close()
	require.NoError(t, adminExec(dsn, "INSERT INTO countersign.store SELECT n, 'row' FROM generate_series(1, 40) n"))
	tables := engine.Tables()
	table := tables[slices.IndexFunc(tables, func(t *driver.Table) bool { return t.Name == "store" })]

	t.Run("a deletion spares the rows at the same addresses", func(t *testing.T) {
		deletion := &driver.Change{Kind: driver.Delete, Table: table}
		want := 40
		for _, keys := range [][]any{{"1"}, {"5", "10", "15", "20", "missing"}} {
			require.NoError(t, engine.DriverOf(s.Store).Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
				return tx.Write(ctx, driver.Write{Change: deletion, Rows: driver.Rows{Width: 1, Values: keys}})
			}))
			want -= min(len(keys), 4)
			var left int
			require.NoError(t, adminQuery(dsn, &left, "SELECT count(*) FROM countersign.store WHERE value = 'row'"))
			assert.Equal(t, want, left)
		}
	})

	t.Run("so does a purge", func(t *testing.T) {
		query := &driver.Query{Table: table, Equal: 1, Lock: true, Skip: true}
		purged := &driver.Read{Query: query, LookUps: driver.Rows{Width: 1, Values: []any{"7", "12", "17"}}}
		require.NoError(t, engine.DriverOf(s.Store).Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
			return tx.(driver.Purger).Purge(ctx, driver.Purge{Read: purged})
		}))
		assert.ElementsMatch(t, []any{"7", "row", "12", "row", "17", "row"}, purged.Found.Values)
	})

	// The server's error names a partition, and not the table.
	t.Run("a duplicate key is a lost race", func(t *testing.T) {
		app := stdlib.OpenDBFromPool(s.Pool())
		defer app.Close()
		own, err := app.BeginTx(ctx, nil)
		require.NoError(t, err)
		defer own.Rollback()
		insert := &driver.Change{Kind: driver.Insert, Table: table}
		drivers := map[string]driver.Driver{"pgx": engine.DriverOf(s.Store), "database/sql": s.TxSQL(own).Driver()}
		for name, db := range drivers {
			err := db.Transact(ctx, func(ctx context.Context, tx driver.Tx) error {
				return tx.Write(ctx, driver.Write{Change: insert, Rows: driver.Rows{Width: 2, Values: []any{"40", "again"}}})
			})
			assert.ErrorAs(t, err, new(*driver.ExistsError), name)
		}
	})
}

func TestOnlyAFunctionCountsAsContext(t *testing.T) {
	const portal = "unnamed portal with parameters: $1 = 'a'"
	const function = "PL/pgSQL function audit() line 3 at SQL statement"
	for where, want := range map[string]bool{
		"":     false,
		portal: false,
		"unbenanntes Portal mit Parametern: $1 = NULL, $2 = 'it''s\nlong...'": false,
		function:                 true,
		function + "\n" + portal: true,
		"SQL statement \"INSERT INTO a SELECT $1 = 'a'\"\n" + function + "\n" + portal: true,
	} {
		assert.Equal(t, want, postgres.HasFunctionContext(where), where)
	}
}

// TestConformanceOnPartitions has a server of its own, because it changes the template of all databases there.
func TestConformanceOnPartitions(t *testing.T) {
	tier.Thorough(t)
	server, kill := serverenv.Postgres.Own(t)
	if kill == nil {
		t.Skip("needs a server of its own")
	}
	t.Cleanup(func() { // the server goes with its databases
		databases.Lock()
		defer databases.Unlock()
		delete(databases.template, server)
		delete(databases.free, server)
	})
	migratedDatabase(t, server) // creates the template
	databases.Lock()
	template := named(server, databases.template[server])
	databases.Unlock()
	var all []string
	for _, table := range engine.Tables() {
		all = append(all, table.Name)
	}
	withTwoKeys := []string{"owners", "sequences", "observers", "queues"} // no column is in both of their unique indexes
	require.ElementsMatch(t, all, append(partition(t, template, "."), withTwoKeys...))

	h := harness(server, 3, nil)
	h.Kill = func(ctx context.Context, _ storetest.Backend) error { return kill(ctx) }
	storetest.Run(t, h)
	t.Run("through Tx", func(t *testing.T) {
		backendtest.RunCases(t, throughTx(server, beginSQL), backendtest.RandomTransactions)
	})
}
