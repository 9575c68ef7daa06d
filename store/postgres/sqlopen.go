package postgres

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"sync"

	"github.com/countersign/countersign"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
)

// OpenDB returns a *sql.DB that takes its connections from pool, for GORM, sqlx, sqlc and other users of
// database/sql. A handler on it needs no more round trips than one of [Store.InTx]: see [Store.OnSQL]. pool can be
// [Store.Pool], or another pool on the same database. If it is nil, each use of the handle gets a
// [*countersign.MalformedError].
//
// The handle is pgx's driver, with its types and its errors. It returns each connection to the pool after use, so
// configure sizes and lifetimes there. Closing the handle does not close the pool. Prepared statements run through
// pgx's statement cache, which outlasts them. In [sql.Conn.Raw], the connection has the method Conn() *pgx.Conn.
func OpenDB(pool *pgxpool.Pool) *sql.DB {
	db := sql.OpenDB(Connector(pool))
	db.SetMaxIdleConns(0)
	return db
}

// Connector returns the connector of [OpenDB], for a wrapper such as github.com/XSAM/otelsql. Call SetMaxIdleConns(0)
// on the handle, so that it keeps no connection from the pool.
func Connector(pool *pgxpool.Pool) sqldriver.Connector {
	return &connector{pool: pool, inner: stdlib.GetPoolConnector(pool), parameters: map[string]int{}}
}

// maxDescribed is how many texts of prepared statements a connector remembers.
const maxDescribed = 1024

// A connector wraps the connections of pgx's driver. It is also its own driver, by which a handle is recognised.
type connector struct {
	pool  *pgxpool.Pool
	inner sqldriver.Connector

	mu         sync.Mutex
	parameters map[string]int // how many each statement has that the server has described, by its text
}

// Connect implements [sqldriver.Connector].
func (c *connector) Connect(ctx context.Context) (sqldriver.Conn, error) {
	if c.pool == nil {
		return nil, &countersign.MalformedError{Field: "connection pool", Reason: "is nil"}
	}
	conn, err := c.inner.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return &driverConn{stdlibConn: conn.(*stdlib.Conn), connector: c}, nil
}

// Driver implements [sqldriver.Connector].
func (c *connector) Driver() sqldriver.Driver { return c }

// Open implements [sqldriver.Driver]. The pool decides where it connects.
func (c *connector) Open(string) (sqldriver.Conn, error) { return c.Connect(context.Background()) }

func (c *connector) parametersOf(text string) (count int, isKnown bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	count, isKnown = c.parameters[text]
	return count, isKnown
}

func (c *connector) noteParameters(text string, count int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.parameters) >= maxDescribed {
		clear(c.parameters)
	}
	c.parameters[text] = count
}

// stdlibConn names the embedded field, which would otherwise hide its own method Conn.
type stdlibConn = stdlib.Conn

// A driverConn is a connection of a [connector]. It has its own version of each method that sends a statement, so that
// a handler's run sees them all. database/sql calls it under a lock, which also guards hook.
type driverConn struct {
	*stdlibConn
	connector *connector
	hook      *statementHook // nil unless a body runs on the connection
}

// IsValid implements [sqldriver.Validator]. It makes database/sql return the connection to the pool after each use,
// also if the user has allowed idle connections. Those would starve the pool's other users.
func (*driverConn) IsValid() bool { return false }

// ExecContext implements [sqldriver.ExecerContext].
func (c *driverConn) ExecContext(ctx context.Context, text string, args []sqldriver.NamedValue) (sqldriver.Result, error) {
	if !c.hook.admitStatement(ctx, text, args) {
		return nil, sqldriver.ErrBadConn
	}
	return c.stdlibConn.ExecContext(ctx, text, args)
}

// QueryContext implements [sqldriver.QueryerContext].
func (c *driverConn) QueryContext(ctx context.Context, text string, args []sqldriver.NamedValue) (sqldriver.Rows, error) {
	if !c.hook.admitStatement(ctx, text, args) {
		return nil, sqldriver.ErrBadConn
	}
	return c.stdlibConn.QueryContext(ctx, text, args)
}

// Prepare implements [sqldriver.Conn].
func (c *driverConn) Prepare(text string) (sqldriver.Stmt, error) {
	return c.PrepareContext(context.Background(), text)
}

// PrepareContext implements [sqldriver.ConnPrepareContext]. database/sql prepares a statement again whenever it takes a
// connection from the pool, and closes it afterwards. So that this costs no round trips, the server only checks a new
// text, and pgx's statement cache does the rest.
func (c *driverConn) PrepareContext(ctx context.Context, text string) (sqldriver.Stmt, error) {
	conn := c.Conn()
	if conn.IsClosed() {
		return nil, sqldriver.ErrBadConn
	}
	if count, isKnown := c.connector.parametersOf(text); isKnown && !conn.PgConn().IsBusy() {
		return driverStmt{conn: c, text: text, parameters: count}, nil
	}
	// The check must follow BEGIN and the opening, because it can wait for a lock.
	if !c.hook.admit(ctx, false) {
		return nil, sqldriver.ErrBadConn
	}
	description, err := conn.Prepare(ctx, "", text)
	if err != nil {
		return nil, err
	}
	c.connector.noteParameters(text, len(description.ParamOIDs))
	return driverStmt{conn: c, text: text, parameters: len(description.ParamOIDs)}, nil
}

// Begin implements [sqldriver.Conn].
func (c *driverConn) Begin() (sqldriver.Tx, error) {
	return c.BeginTx(context.Background(), sqldriver.TxOptions{})
}

// BeginTx implements [sqldriver.ConnBeginTx]. A run that has installed its hook already sends BEGIN itself.
func (c *driverConn) BeginTx(ctx context.Context, options sqldriver.TxOptions) (sqldriver.Tx, error) {
	if c.hook != nil {
		return localTx{c.hook}, nil
	}
	tx, err := c.stdlibConn.BeginTx(ctx, options)
	if err != nil {
		return nil, err
	}
	return begunTx{Tx: tx, conn: c}, nil
}

// A driverStmt is a prepared statement of a [driverConn]. It has nothing on the server.
type driverStmt struct {
	conn       *driverConn
	text       string
	parameters int
}

var errWithoutContext = errors.New("postgres: the driver's statements need a context: call ExecContext or QueryContext")

// Close implements [sqldriver.Stmt].
func (driverStmt) Close() error { return nil }

// NumInput implements [sqldriver.Stmt].
func (s driverStmt) NumInput() int { return s.parameters }

// Exec implements [sqldriver.Stmt]. database/sql never calls it, and pgx's driver refuses it, too.
func (driverStmt) Exec([]sqldriver.Value) (sqldriver.Result, error) { return nil, errWithoutContext }

// Query implements [sqldriver.Stmt], as Exec does.
func (driverStmt) Query([]sqldriver.Value) (sqldriver.Rows, error) { return nil, errWithoutContext }

// ExecContext implements [sqldriver.StmtExecContext].
func (s driverStmt) ExecContext(ctx context.Context, args []sqldriver.NamedValue) (sqldriver.Result, error) {
	return s.conn.ExecContext(ctx, s.text, args)
}

// QueryContext implements [sqldriver.StmtQueryContext].
func (s driverStmt) QueryContext(ctx context.Context, args []sqldriver.NamedValue) (sqldriver.Rows, error) {
	return s.conn.QueryContext(ctx, s.text, args)
}
