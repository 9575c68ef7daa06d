package mysql_test

import (
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/examples/mysql"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/storetest"
	gomysql "github.com/go-sql-driver/mysql"
)

const (
	dsnVariable     = "COUNTERSIGN_TEST_MYSQL_DSN"     // of a user who may create databases
	controlVariable = "COUNTERSIGN_TEST_MYSQL_CONTROL" // a POST to its path /restart kills the server, and returns when it is back

	// patience is the busy timeout of the tests. It only guards against a hang.
	patience = time.Minute
)

// A server hands out databases. Creating the tables takes far longer than a test, so a database is emptied and used again.
type server struct {
	config *gomysql.Config
	admin  *sql.DB

	mu   sync.Mutex
	all  []string // the names of its databases
	idle []string // those that have the tables, and that no test uses
}

// testServer is nil if the environment names none.
var testServer *server

func TestMain(m *testing.M) {
	_ = gomysql.SetLogger(&gomysql.NopLogger{}) // it logs each connection that a test cuts
	if dsn := os.Getenv(dsnVariable); dsn != "" {
		var err error
		if testServer, err = connectServer(dsn); err != nil {
			fmt.Fprintln(os.Stderr, dsnVariable, err)
			os.Exit(1)
		}
		defer testServer.dropAll()
	}
	m.Run()
}

func connectServer(dsn string) (*server, error) {
	config, err := gomysql.ParseDSN(dsn)
	if err != nil {
		return nil, err
	}
	admin := config.Clone()
	admin.MultiStatements = true
	admin.InterpolateParams = true
	pool, err := sql.Open("mysql", admin.FormatDSN())
	return &server{config: config, admin: pool}, err
}

// needVariable skips the test if the variable is empty, or fails it if COUNTERSIGN_TEST_REQUIRE names mysql.
func needVariable(t *testing.T, name string) string {
	t.Helper()
	value := os.Getenv(name)
	if value == "" && strings.Contains(strings.ToLower(os.Getenv("COUNTERSIGN_TEST_REQUIRE")), "mysql") {
		t.Fatalf("%s is not set, and COUNTERSIGN_TEST_REQUIRE names mysql", name)
	}
	if value == "" {
		t.Skipf("%s is not set", name)
	}
	return value
}

func needServer(t *testing.T) *server {
	t.Helper()
	needVariable(t, dsnVariable)
	return testServer
}

func must(t storetest.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("%v", err)
	}
}

func (s *server) exec(t storetest.T, statements string) {
	t.Helper()
	_, err := s.admin.Exec(statements)
	must(t, err)
}

func (s *server) dsn(database string) string {
	config := s.config.Clone()
	config.DBName = database
	return config.FormatDSN()
}

// blankDatabase returns the name of a new database without tables.
func (s *server) blankDatabase(t storetest.T) string {
	t.Helper()
	name := "countersign_test_" + strings.ToLower(rand.Text())
	s.exec(t, "CREATE DATABASE "+name)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(s.all, name)
	return name
}

// usersTables are the application's: orders for its rows, and rope for the tugs of war that end in a deadlock.
var usersTables = map[string]string{
	"orders": "(id VARCHAR(64) PRIMARY KEY)",
	"rope":   "(id INT PRIMARY KEY)",
}

// database returns the name of a database with empty tables, the library's and the user's.
func (s *server) database(t storetest.T) string {
	t.Helper()
	name := s.takeIdle()
	if name == "" {
		name = s.blankDatabase(t)
		must(t, open(t, s.dsn(name), mysql.Options{}).Close())
		for table, columns := range usersTables {
			s.exec(t, fmt.Sprintf("CREATE TABLE %s.%s %s", name, table, columns))
		}
	}
	must(t, s.awaitNoSessions(t.Context(), name))
	s.deleteRows(t, name)
	t.Cleanup(func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if !t.Failed() { // otherwise something may still use it
			s.idle = append(s.idle, name)
		}
	})
	return name
}

func (s *server) takeIdle() (name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.idle) > 0 {
		name, s.idle = s.idle[0], s.idle[1:]
	}
	return name
}

func (s *server) deleteRows(t storetest.T, database string) {
	t.Helper()
	script := "BEGIN;"
	for _, table := range engine.Tables() {
		script += fmt.Sprintf("DELETE FROM %s.countersign_%s;", database, table.Name)
	}
	for table := range usersTables {
		script += fmt.Sprintf("DELETE FROM %s.%s;", database, table)
	}
	s.exec(t, script+"COMMIT")
}

// awaitNoSessions returns when the server has finished with the clients of a database that have gone.
func (s *server) awaitNoSessions(ctx context.Context, database string) error {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	for {
		var sessions int
		err := s.admin.QueryRowContext(ctx, "SELECT COUNT(*) FROM performance_schema.processlist WHERE db = ?", database).Scan(&sessions)
		if err != nil {
			return fmt.Errorf("wait for the sessions of %s to end: %w", database, err)
		}
		if sessions == 0 {
			return nil
		}
		time.Sleep(time.Millisecond)
	}
}

func (s *server) dropAll() {
	for _, name := range s.all {
		if _, err := s.admin.Exec("DROP DATABASE " + name); err != nil {
			fmt.Fprintln(os.Stderr, err)
		}
	}
}

// restart kills the server, and returns when it is back.
func restart(ctx context.Context, control string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, control+"/restart", nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= http.StatusMultipleChoices {
		return fmt.Errorf("restart the server: %s", response.Status)
	}
	return nil
}

// open opens a store until the test ends.
func open(t storetest.T, dsn string, o mysql.Options) *mysql.Store {
	t.Helper()
	if o.BusyTimeout == 0 {
		o.BusyTimeout = patience
	}
	db, err := mysql.Open(t.Context(), dsn, &o)
	must(t, err)
	t.Cleanup(func() { _ = db.Close() })
	return db
}

// newStore opens a store on a database of its own.
func newStore(t *testing.T, o mysql.Options) *mysql.Store {
	t.Helper()
	s := needServer(t)
	return open(t, s.dsn(s.database(t)), o)
}
