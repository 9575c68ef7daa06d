package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/storetest"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// patience is the busy timeout of tests with many writers on a slow machine.
const patience = time.Minute

// serverDSN is the server that the tests run on.
func serverDSN(t testing.TB) string {
	t.Helper()
	return serverenv.Postgres.Address(t)
}

func connectAdmin(ctx context.Context, dsn string) (*pgx.Conn, error) {
	config, err := pgxpool.ParseConfig(dsn) // it takes the pool's settings out
	if err != nil {
		return nil, err
	}
	config.ConnConfig.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	return pgx.ConnectConfig(ctx, config.ConnConfig)
}

// adminExec runs statements on a connection of its own.
func adminExec(server string, statements ...string) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	conn, err := connectAdmin(ctx, server)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	return execAll(ctx, conn, statements)
}

func execAll(ctx context.Context, conn *pgx.Conn, statements []string) error {
	for _, statement := range statements {
		if _, err := conn.Exec(ctx, statement); err != nil {
			return fmt.Errorf("%s: %w", statement, err)
		}
	}
	return nil
}

// adminQuery reads one value on a connection of its own.
func adminQuery(server string, to any, query string, args ...any) error {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	conn, err := connectAdmin(ctx, server)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	return conn.QueryRow(ctx, query, args...).Scan(to)
}

// databases are migrated once and then used by one test after another: on a
// small machine a server makes and drops eight in a second.
var databases = struct {
	sync.Mutex
	template map[string]string   // by server; the others are copies of it
	free     map[string][]string // by server; no test uses them
}{template: map[string]string{}, free: map[string][]string{}}

func TestMain(m *testing.M) {
	code := m.Run()
	for server, template := range databases.template {
		drop := []string{dropDatabase(template)}
		for _, name := range databases.free[server] {
			drop = append(drop, dropDatabase(name))
		}
		if err := adminExec(server, drop...); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
	os.Exit(code)
}

func dropDatabase(name string) string { return "DROP DATABASE IF EXISTS " + name + " WITH (FORCE)" }

func newName() string { return fmt.Sprintf("countersign_test_%x", rand.Uint64()) }

// running has a place for each parallel test. Whatever -parallel says, more tests would use up the
// server's connections.
var running = make(chan struct{}, 4)

// parallel is t.Parallel for top-level tests. Tests that call [postgres.AnswerIn] must run alone.
func parallel(t *testing.T) {
	t.Parallel()
	running <- struct{}{}
	t.Cleanup(func() { <-running })
}

// database creates a database, and drops it when the test ends. A drop waits for a checkpoint of the
// whole server, which is slower than deleting rows, but faster than migrating again.
func database(t storetest.T, server, options string) string {
	t.Helper()
	name := newName()
	if err := adminExec(server, "CREATE DATABASE "+name+" TEMPLATE template0 "+options); err != nil {
		t.Fatalf("%v", err)
	}
	t.Cleanup(func() {
		if err := adminExec(server, dropDatabase(name)); err != nil {
			t.Errorf("%v", err)
		}
	})
	return named(server, name)
}

// emptyDatabase returns the connection string of a database without tables.
func emptyDatabase(t storetest.T, server string) string {
	t.Helper()
	return database(t, server, "ENCODING 'UTF8'")
}

// migratedDatabase has new tables, without statistics or dead rows. A test may change them.
func migratedDatabase(t storetest.T, server string) string {
	t.Helper()
	databases.Lock()
	defer databases.Unlock()
	name, err := copyTemplate(t.Context(), server)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, adminExec(server, dropDatabase(name))) })
	return named(server, name)
}

// suiteDatabase has empty tables, and is the fastest to get. A test may change their rows, and
// create the table of [openApplication].
func suiteDatabase(t storetest.T, server string) string {
	t.Helper()
	return usedDatabase(t, server, "")
}

var deleteRows = sync.OnceValue(func() string {
	script := "DROP TABLE IF EXISTS countersign.sales;"
	for table := range strings.SplitSeq(tables(), ", ") {
		if !strings.HasSuffix(table, "schema_versions") {
			script += "DELETE FROM " + table + ";"
		}
	}
	return script
})

// usedDatabase takes one of the databases. It runs prepare now, and deletes the rows when the test ends.
func usedDatabase(t storetest.T, server, prepare string) string {
	t.Helper()
	name, err := takeDatabase(t.Context(), server)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, returnDatabase(server, name)) })
	dsn := named(server, name)
	if prepare != "" {
		require.NoError(t, janitorExec(dsn, prepare))
	}
	return dsn
}

// otherSessions selects the other clients of the current database, apart from janitors.
const otherSessions = "FROM pg_stat_activity WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()" +
	" AND application_name <> '" + janitorName + "'"

// untilNone returns a statement that repeats a query, given without SELECT, until it finds no session.
func untilNone(query string) string {
	return "DO $$ BEGIN LOOP PERFORM " + query + "; EXIT WHEN NOT FOUND; PERFORM pg_sleep(0.002), pg_stat_clear_snapshot(); END LOOP; END $$"
}

// lockWaits counts the sessions of a database that wait for a lock, beyond the store's brief first try.
func lockWaits(t *testing.T, dsn string) (n int) {
	t.Helper()
	require.NoError(t, adminQuery(dsn, &n, "SELECT count(*) FROM pg_locks WHERE waitstart < now() - interval '30 ms' AND pid IN (SELECT pid "+otherSessions+")"))
	return n
}

func awaitLockWaits(t *testing.T, dsn string, least int) {
	t.Helper()
	backendtest.Await(t, "sessions that wait for a lock", func() bool { return lockWaits(t, dsn) >= least })
}

func dsnOf(s *postgres.Store) string { return s.Pool().Config().ConnString() }

func takeDatabase(ctx context.Context, server string) (string, error) {
	databases.Lock()
	defer databases.Unlock()
	if free := databases.free[server]; len(free) > 0 {
		databases.free[server] = free[1:]
		return free[0], nil
	}
	return copyTemplate(ctx, server)
}

// copyTemplate creates a database with empty tables. The caller holds the lock of databases.
func copyTemplate(ctx context.Context, server string) (string, error) {
	if databases.template[server] == "" {
		name := newName() + "_template"
		if err := adminExec(server, "CREATE DATABASE "+name+" TEMPLATE template0 ENCODING 'UTF8'"); err != nil {
			return "", err
		}
		s, err := open(ctx, named(server, name))
		if err != nil {
			return "", errors.Join(err, adminExec(server, dropDatabase(name)))
		}
		if err := s.Close(); err != nil {
			return "", err
		}
		if err := adminExec(named(server, name), deleteRows()); err != nil { // the copies must not share the store's id
			return "", err
		}
		databases.template[server] = name
	}
	name := newName()
	return name, adminExec(server, "CREATE DATABASE "+name+" TEMPLATE "+databases.template[server])
}

// returnDatabase ends what still uses the database, and deletes its rows.
func returnDatabase(server, name string) error {
	err := janitorExec(named(server, name), untilNone("pg_terminate_backend(pid) "+otherSessions), "SET synchronous_commit = off", deleteRows())
	if err != nil {
		return errors.Join(err, adminExec(server, dropDatabase(name)))
	}
	databases.Lock()
	defer databases.Unlock()
	databases.free[server] = append(databases.free[server], name)
	return nil
}

// named puts a database's name into a connection string.
func named(server, name string) string { return setting(server, "dbname", name) }

// setting adds a setting to a connection string. In key words the last one counts.
func setting(dsn, key, value string) string {
	if !strings.HasPrefix(dsn, "postgres://") && !strings.HasPrefix(dsn, "postgresql://") {
		return dsn + " " + key + "=" + value
	}
	u, err := url.Parse(dsn)
	if err != nil {
		panic(err)
	}
	if key == "dbname" {
		u.Path = "/" + value
		return u.String()
	}
	query := u.Query()
	query.Set(key, value)
	u.RawQuery = query.Encode()
	return u.String()
}

// modes are pgx's ways to send a statement.
var modes = []string{"cache_statement", "cache_describe", "exec", "simple_protocol"}

func inMode(dsn, mode string) string { return setting(dsn, "default_query_exec_mode", mode) }

func open(ctx context.Context, dsn string) (*postgres.Store, error) {
	return openAt(ctx, dsn, nil)
}

// openAt opens a store with a clock, or with the server's.
func openAt(ctx context.Context, dsn string, clock countersign.Clock) (*postgres.Store, error) {
	return postgres.Open(ctx, dsn, &postgres.Options{BusyTimeout: patience, Clock: clock})
}

// harness runs the suite on a server; connect changes each connection string, or
// is nil.
func harness(server string, rounds int, connect func(string) string) storetest.Harness {
	return withRows(storetest.Harness{
		Supports: backendtest.Features,
		New: func(t storetest.T) storetest.Opener {
			dsn := rowsDatabase(t, server)
			if connect != nil {
				dsn = connect(dsn)
			}
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				if o.Dial != nil {
					return openThrough(ctx, dsn, o)
				}
				return postgres.Open(ctx, dsn, &postgres.Options{BusyTimeout: patience, Clock: o.Clock, Faults: o.Faults, Telemetry: o.Telemetry, Keys: o.Keys})
			}
		},
		Plant:    plant,
		Wire:     true,
		Faults:   true,
		Parallel: true,
		Rounds:   rounds,
	})
}

// openThrough opens the store on a pool that connects by dial.
func openThrough(ctx context.Context, dsn string, o storetest.OpenOptions) (*owningStore, error) {
	config, err := pgxpool.ParseConfig(dsn)
	if err != nil {
		return nil, err
	}
	config.ConnConfig.DialFunc = o.Dial
	pool, err := pgxpool.NewWithConfig(ctx, config)
	if err != nil {
		return nil, err
	}
	return openOn(ctx, pool, &postgres.Options{BusyTimeout: patience, Clock: o.Clock})
}

func TestConformance(t *testing.T) {
	tier.Slow(t)
	backendtest.RunDatabaseCases(t, harness(serverDSN(t), backendtest.Limit(5), nil))
}

func TestFixtures(t *testing.T) {
	storetest.RunGroups(t, harness(serverDSN(t), 8, nil), backendtest.FixtureGroup)
}

func TestConcurrentConformance(t *testing.T) {
	backendtest.RunConcurrentCases(t, harness(serverDSN(t), backendtest.Limit(8), nil))
}

// TestConformanceWithOutages runs on a server of its own, which it kills. That server has little to
// recover, so it is soon back.
func TestConformanceWithOutages(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	server, kill := serverenv.Postgres.Own(t)
	h := harness(server, backendtest.Limit(8), nil)
	if kill != nil {
		h.Kill = func(ctx context.Context, _ storetest.Backend) error { return kill(ctx) }
		t.Cleanup(func() { // the server goes with its databases
			databases.Lock()
			defer databases.Unlock()
			delete(databases.template, server)
			delete(databases.free, server)
		})
	}
	backendtest.RunOutages(t, h)
}

// TestDriver checks what the engine needs of the database, in each of pgx's modes.
func TestDriver(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	server := serverDSN(t)
	for _, mode := range modes {
		t.Run(mode, func(t *testing.T) {
			storetest.RunDriver(t, func(t *testing.T) storetest.OpenDriver {
				if mode != modes[0] { // a mode changes how values and batches are sent
					backendtest.SampleDriverCases(t, "bytes_are_compared_byte_by_byte", "guess_is_checked")
				}
				dsn := inMode(suiteDatabase(t, server), mode)
				return func(ctx context.Context) (driver.Driver, error) {
					s, err := open(ctx, dsn)
					if err != nil {
						return nil, err
					}
					t.Cleanup(func() { _ = s.Close() })
					return engine.DriverOf(s.Store), nil
				}
			})
		})
	}
}

// TestConformanceThroughTx sends the suite's transactions in transactions of the caller's, of pgx and of
// database/sql.
func TestConformanceThroughTx(t *testing.T) {
	tier.Slow(t)
	server := serverDSN(t)
	t.Run("pgx", func(t *testing.T) {
		backendtest.RunCases(t, withRows(throughTx(server, beginPgx)), backendtest.RandomTransactions, backendtest.FlowRequests, backendtest.LimitRequests, backendtest.RowsInOnceIn, backendtest.EndingsInOnceIn)
	})
	t.Run("sql", func(t *testing.T) {
		backendtest.RunCases(t, throughTx(server, beginSQL), backendtest.RandomTransactions, backendtest.FlowRequests, backendtest.LimitRequests)
	})
}

func throughTx(server string, begin beginner) storetest.Harness {
	return storetest.Harness{Parallel: true, Rounds: backendtest.Limit(2), New: func(t storetest.T) storetest.Opener {
		dsn := rowsDatabase(t, server)
		return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			s, err := openAt(ctx, dsn, o.Clock)
			return callersTx{s, begin}, err
		}
	}}
}

// TestConformanceOnCallersPool runs on a pool that the store was given, in another
// schema: one that is named like tables are.
func TestConformanceOnCallersPool(t *testing.T) {
	tier.Thorough(t)
	server := serverDSN(t)
	const schema = "inbox_receipts_id"
	backendtest.RunCases(t, storetest.Harness{
		Parallel: true,
		Rounds:   3,
		New: func(t storetest.T) storetest.Opener {
			dsn := emptyDatabase(t, server)
			first := callersPool(t, dsn)
			if err := runMigrations(t.Context(), first, schema); err != nil {
				t.Fatalf("migrate: %v", err)
			}
			return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
				pool, err := pgxpool.New(ctx, dsn)
				if err != nil {
					return nil, err
				}
				return openOn(ctx, pool, &postgres.Options{Schema: schema, BusyTimeout: patience, Clock: o.Clock})
			}
		},
	}, "random")
}

// owningStore closes the pool, which was given to the store, with it.
type owningStore struct {
	*postgres.Store
	pool *pgxpool.Pool
}

func openOn(ctx context.Context, pool *pgxpool.Pool, opts *postgres.Options) (*owningStore, error) {
	s, err := postgres.New(ctx, pool, opts)
	if err != nil {
		pool.Close()
		return nil, err
	}
	return &owningStore{s, pool}, nil
}

func (s *owningStore) Close() error {
	err := s.Store.Close()
	s.pool.Close()
	return err
}

// callersPool is a pool as a caller would make it. It is closed with the test.
func callersPool(t storetest.T, dsn string) *pgxpool.Pool {
	t.Helper()
	pool, err := pgxpool.New(context.Background(), dsn)
	if err != nil {
		t.Fatalf("pool: %v", err)
	}
	t.Cleanup(pool.Close)
	return pool
}

// runMigrations does what those do who run the schema's steps themselves.
func runMigrations(ctx context.Context, pool *pgxpool.Pool, schema string) error {
	steps, err := postgres.MigrationsInSchema(schema)
	if err != nil {
		return err
	}
	for _, step := range steps {
		if err := pgx.BeginFunc(ctx, pool, func(tx pgx.Tx) error {
			_, err := tx.Exec(ctx, step.SQL)
			return err
		}); err != nil {
			return err
		}
	}
	return nil
}

// plant writes an image as it is, with the engine of the store.
func plant(ctx context.Context, b storetest.Backend, img durable.Image) error {
	s, ok := b.(*postgres.Store)
	switch b := b.(type) {
	case *owningStore:
		s = b.Store
	default:
		if !ok {
			return fmt.Errorf("%T can't be planted", b)
		}
	}
	return engine.Plant(ctx, s.Store, img)
}

// A beginner begins a transaction of the caller's.
type beginner func(ctx context.Context, s *postgres.Store) (bound *postgres.Tx, commit, abandon func() error, err error)

func beginPgx(ctx context.Context, s *postgres.Store) (*postgres.Tx, func() error, func() error, error) {
	tx, err := s.Pool().Begin(ctx)
	if err != nil {
		return nil, nil, nil, err
	}
	return s.Tx(tx), func() error { return tx.Commit(ctx) }, func() error { return tx.Rollback(ctx) }, nil
}

func beginSQL(ctx context.Context, s *postgres.Store) (*postgres.Tx, func() error, func() error, error) {
	tx, err := stdlib.OpenDBFromPool(s.Pool()).BeginTx(ctx, nil)
	if err != nil {
		return nil, nil, nil, err
	}
	return s.TxSQL(tx), tx.Commit, tx.Rollback, nil
}

// callersTx is a store whose transactions are the caller's.
type callersTx struct {
	*postgres.Store
	begin beginner
}

func (s callersTx) Atomically(ctx context.Context, body func(context.Context, store.Backend) error) error {
	bound, commit, abandon, err := s.begin(ctx, s.Store)
	if err != nil {
		return err
	}
	defer func() { _ = abandon() }() // does nothing after a commit
	if err := body(ctx, bound); err != nil {
		return err
	}
	if err := commit(); err != nil {
		return err
	}
	bound.Committed()
	return nil
}
