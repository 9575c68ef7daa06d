package postgres

import (
	"context"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"hash/fnv"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

// # Prepared statements of a connector
//
// database/sql prepares a statement again whenever it takes a connection from the pool, and closes it afterwards. On
// the server, that would cost two more round trips, and fail behind a pooler. So a statement exists only here.
//
// The types of a text's parameters and columns can differ at each call: another process alters a table, or search_path
// leads to another tenant's. Nothing reports that, and pgx would cut 2.75 to 2 for a parameter that was once an
// integer. So no call encodes its arguments by the types of an earlier one. It takes one of two ways:
//
//   - [runPrepared] sends the arguments as text that suits any type, and the server finds the types. One round trip.
//   - [runDescribed] asks the server for the types first. Two round trips.
//
// The text's last description only chooses the way, so it does no harm if it is out of date.

// maxDescribed is how many texts of prepared statements a connector remembers.
const maxDescribed = 1024

// descriptions has the server's last description of each text. It is safe for concurrent use.
type descriptions struct {
	mu     sync.Mutex
	byText map[string]*pgconn.StatementDescription
}

// find returns nil for an unknown text.
func (d *descriptions) find(text string) *pgconn.StatementDescription {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.byText[text]
}

func (d *descriptions) add(described *pgconn.StatementDescription) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.byText == nil || len(d.byText) >= maxDescribed {
		d.byText = map[string]*pgconn.StatementDescription{}
	}
	d.byText[described.SQL] = described
}

// Prepare implements [sqldriver.Conn].
func (c *driverConn) Prepare(text string) (sqldriver.Stmt, error) {
	return c.PrepareContext(context.Background(), text)
}

// PrepareContext implements [sqldriver.ConnPrepareContext]. The server checks each text once. Like pgx's own method,
// it fails while rows are open.
func (c *driverConn) PrepareContext(ctx context.Context, text string) (_ sqldriver.Stmt, err error) {
	if c.Conn().IsClosed() {
		return nil, sqldriver.ErrBadConn
	}
	last := c.connector.descriptions.find(text)
	if last == nil || c.Conn().PgConn().IsBusy() {
		// The question must follow BEGIN and the opening, because it can wait for a lock.
		if !c.hook.admit(ctx, false) {
			return nil, sqldriver.ErrBadConn
		}
		if last, err = c.describe(ctx, text); err != nil {
			return nil, err
		}
	}
	return driverStmt{conn: c, text: text, parameters: len(last.ParamOIDs)}, nil
}

// describe asks the server for the types of a text's parameters and columns.
func (c *driverConn) describe(ctx context.Context, text string) (*pgconn.StatementDescription, error) {
	described, err := c.Conn().Prepare(ctx, "", text)
	if err == nil {
		c.connector.descriptions.add(described)
	}
	return described, err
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
	return runPrepared(ctx, s, args, s.conn.stdlibConn.ExecContext)
}

// QueryContext implements [sqldriver.StmtQueryContext].
func (s driverStmt) QueryContext(ctx context.Context, args []sqldriver.NamedValue) (sqldriver.Rows, error) {
	return runPrepared(ctx, s, args, s.conn.stdlibConn.QueryContext)
}

// A sendFunc is ExecContext or QueryContext of pgx's driver.
type sendFunc[Result any] func(context.Context, string, []sqldriver.NamedValue) (Result, error)

// runPrepared sends a statement without types if it can.
func runPrepared[Result any](
	ctx context.Context, s driverStmt, args []sqldriver.NamedValue, send sendFunc[Result],
) (result Result, err error) {
	if !s.conn.admit(ctx, s.text, args) {
		return result, sqldriver.ErrBadConn
	}
	if untyped, ok := s.untypedArguments(args); ok {
		return send(ctx, s.text, untyped)
	}
	return runDescribed(ctx, s, args, send)
}

// runDescribed sends a statement with the types that it has now. A table can still change between the two round trips.
// If the server then refuses the statement, it has not run it. So it is sent once more, except in a transaction.
func runDescribed[Result any](
	ctx context.Context, s driverStmt, args []sqldriver.NamedValue, send sendFunc[Result],
) (result Result, err error) {
	conn, connector := s.conn.Conn(), s.conn.connector
	if connector.mode == pgx.QueryExecModeDescribeExec { // pgx asks for the types itself
		return send(ctx, s.text, args)
	}
	for range 2 {
		var described *pgconn.StatementDescription
		switch described, err = s.conn.describe(ctx, s.text); {
		case pgconn.SafeToRetry(err):
			return result, sqldriver.ErrBadConn // as pgx's driver says of a statement that it could not send
		case err != nil:
			return result, err
		case connector.lacksTypes():
			return send(ctx, s.text, encodeJSON(conn.TypeMap(), described.ParamOIDs, args))
		}
		result, err = send(ctx, s.text+typesComment(described), args)
		if !isStaleStatement(err) || conn.PgConn().TxStatus() != 'I' {
			break
		}
	}
	return result, err
}

// typesComment ends a statement's text with a hash of its types. pgx and PgBouncer cache statements by their text, so
// they keep one for each set of types.
func typesComment(described *pgconn.StatementDescription) string {
	hash := fnv.New64a()
	fmt.Fprintln(hash, described.ParamOIDs)
	for _, column := range described.Fields {
		fmt.Fprintln(hash, column.Name, column.DataTypeOID, column.TypeModifier)
	}
	return fmt.Sprintf("\n/* types %x */", hash.Sum64())
}

// isStaleStatement reports whether a statement's columns have changed since pgx cached it, in the mode cache_statement
// or cache_describe. The server's messages can be in any language, so it goes by the function in the error.
func isStaleStatement(err error) bool {
	e := serverError(err)
	return e != nil && (e.Routine == "RevalidateCachedQuery" || e.Routine == "PortalSetResultFormat")
}
