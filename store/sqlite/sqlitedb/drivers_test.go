package sqlitedb_test

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/sqlitesuite"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/sqlite/sqlitedb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"modernc.org/sqlite"
)

// connector opens connections of modernc's driver, and wraps them.
type connector struct {
	path string
	wrap func(driver.Conn) driver.Conn
}

func (connector) Driver() driver.Driver { return &sqlite.Driver{} }

func (c connector) Connect(context.Context) (driver.Conn, error) {
	conn, err := c.Driver().Open(c.path + "?_pragma=foreign_keys(1)&_pragma=busy_timeout(60000)")
	if err != nil {
		return nil, err
	}
	return c.wrap(conn), nil
}

// opaqueConn gives no access to the connection that it wraps.
type opaqueConn struct{ conn func() driver.Conn }

func opaque(c driver.Conn) opaqueConn { return opaqueConn{func() driver.Conn { return c }} }

func (c opaqueConn) Prepare(query string) (driver.Stmt, error) { return c.conn().Prepare(query) }
func (c opaqueConn) Close() error                              { return c.conn().Close() }

func (c opaqueConn) Begin() (driver.Tx, error) {
	return c.conn().(driver.ConnBeginTx).BeginTx(context.Background(), driver.TxOptions{})
}

func (c opaqueConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	return c.conn().(driver.ExecerContext).ExecContext(ctx, query, args)
}

// tracedConn has its connection in a field that is not exported.
type tracedConn struct {
	opaqueConn
	parent driver.Conn
}

// deafConn accepts hooks, and never calls them.
type deafConn struct{ opaqueConn }

func (deafConn) RegisterCommitHook(func() int) {}
func (deafConn) RegisterRollbackHook(func())   {}

// textErrorConn keeps only the text of a statement's error.
type textErrorConn struct{ tracedConn }

func (c textErrorConn) Prepare(query string) (driver.Stmt, error) {
	stmt, err := c.parent.Prepare(query)
	return textErrorStmt{stmt}, err
}

type textErrorStmt struct{ driver.Stmt }

func (s textErrorStmt) ExecContext(ctx context.Context, args []driver.NamedValue) (driver.Result, error) {
	result, err := s.Stmt.(driver.StmtExecContext).ExecContext(ctx, args)
	if err != nil {
		return nil, errors.New(err.Error())
	}
	return result, nil
}

func TestTransactions(t *testing.T) {
	tier.Slow(t)
	for name, wrap := range map[string]func(driver.Conn) driver.Conn{
		"plain":   func(c driver.Conn) driver.Conn { return c },
		"wrapped": func(c driver.Conn) driver.Conn { return tracedConn{opaque(c), c} },
	} {
		t.Run(name, func(t *testing.T) {
			sqlitesuite.RunTransactions(t, func(path string) (*sql.DB, error) { return sql.OpenDB(connector{path, wrap}), nil })
		})
	}
}

func newWrapped(t *testing.T, wrap func(driver.Conn) driver.Conn) (*sqlitedb.Store, error) {
	t.Helper()
	db := sql.OpenDB(connector{filepath.Join(t.TempDir(), "app.db"), wrap})
	t.Cleanup(func() { _ = db.Close() })
	require.NoError(t, sqlitedb.Migrate(t.Context(), db, nil))
	return sqlitedb.New(t.Context(), db, nil)
}

// failingConn fails in the middle of the writer's pragmas, as when a context ends. It counts its open statements.
type failingConn struct {
	tracedConn
	open *atomic.Int64
}

func (c failingConn) Prepare(query string) (driver.Stmt, error) {
	if strings.HasPrefix(query, "PRAGMA journal_size_limit") {
		return nil, errors.New("the set-up has failed")
	}
	stmt, err := c.parent.Prepare(query)
	if err != nil {
		return nil, err
	}
	c.open.Add(1)
	return countedStmt{stmt, c.open}, nil
}

type countedStmt struct {
	driver.Stmt
	open *atomic.Int64
}

func (s countedStmt) Close() error {
	s.open.Add(-1)
	return s.Stmt.Close()
}

// SQLite keeps the file of a closed connection open until its last statement is closed.
func TestFailedSetUpOfTheWriterClosesItsStatements(t *testing.T) {
	path := filepath.Join(t.TempDir(), "app.db")
	migrated, err := sqlitedb.Open(t.Context(), path, nil)
	require.NoError(t, err)
	require.NoError(t, migrated.Close())
	var open atomic.Int64
	db := sql.OpenDB(connector{path, func(c driver.Conn) driver.Conn { return failingConn{tracedConn{opaque(c), c}, &open} }})
	s, err := sqlitedb.New(t.Context(), db, nil)
	if err == nil {
		err = errors.Join(s.InTx(t.Context(), func(context.Context, *sqlitedb.Tx) error { return nil }), s.Close())
	}
	assert.ErrorContains(t, err, "the set-up has failed")
	require.NoError(t, db.Close())
	assert.Zero(t, open.Load())
}

func TestUnsafeDriversAreRefused(t *testing.T) {
	_, err := newWrapped(t, func(c driver.Conn) driver.Conn { return opaque(c) })
	assert.ErrorIs(t, err, countersign.ErrMalformed)
	assert.ErrorContains(t, err, "hooks")

	_, err = newWrapped(t, func(c driver.Conn) driver.Conn { return textErrorConn{tracedConn{opaque(c), c}} })
	assert.ErrorIs(t, err, countersign.ErrMalformed)
	assert.ErrorContains(t, err, "result codes")
}

func TestNoBodyRunsWithoutWorkingHooks(t *testing.T) {
	s, err := newWrapped(t, func(c driver.Conn) driver.Conn { return deafConn{opaque(c)} })
	require.NoError(t, err)
	defer s.Close()
	err = s.InTx(t.Context(), func(context.Context, *sqlitedb.Tx) error { return assert.AnError })
	assert.ErrorIs(t, err, countersign.ErrRetryable)
	assert.ErrorContains(t, err, "hooks")
}

type statusError struct{}

func (statusError) Error() string { return "not found" }
func (statusError) Code() int     { return 5 }

func TestClassifyLeavesOtherErrorsWithCodes(t *testing.T) {
	assert.Equal(t, statusError{}, sqlitedb.Classify(statusError{}))
}
