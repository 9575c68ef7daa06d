package recipe

import (
	"context"
	"database/sql/driver"
	"strconv"
	"strings"

	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/sqlite"
)

// A Store stands in for a *sqlite.Store on any database, because the manual writes its snippets for SQLite. On a
// server, its [Tx] has the exported fields of that server's transaction.
//
// If a page quotes the type *sqlite.Store, the snippet's file imports this package under the name sqlite.
type Store struct {
	store.Wrapper
	inTx func(context.Context, txBody) error
}

// StoreOf returns the stand-in for a real SQLite store.
func StoreOf(db *sqlite.Store) *Store { return &Store{store.Wrap(db), db.InTx} }

// Tx is the transaction of a [Store].
type Tx = sqlite.Tx

type txBody = func(context.Context, *Tx) error

// InTx runs body in a transaction of the real store.
func (s *Store) InTx(ctx context.Context, body txBody) error { return s.inTx(ctx, body) }

// A placeholderConnector lets Postgres run statements with SQLite's placeholders.
type placeholderConnector struct{ driver.Connector }

func (c placeholderConnector) Connect(ctx context.Context) (driver.Conn, error) {
	conn, err := c.Connector.Connect(ctx)
	if err != nil {
		return nil, err
	}
	return placeholderConn{conn.(contextConn)}, nil
}

type contextConn interface {
	driver.Conn
	driver.ConnBeginTx
	driver.ExecerContext
	driver.QueryerContext
	driver.NamedValueChecker
}

type placeholderConn struct{ contextConn }

func (c placeholderConn) ExecContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Result, error) {
	return c.contextConn.ExecContext(ctx, numberPlaceholders(query, len(args)), args)
}

func (c placeholderConn) QueryContext(ctx context.Context, query string, args []driver.NamedValue) (driver.Rows, error) {
	return c.contextConn.QueryContext(ctx, numberPlaceholders(query, len(args)), args)
}

func numberPlaceholders(query string, count int) string {
	if strings.Contains(query, "$1") { // a statement of the library
		return query
	}
	for i := range count {
		query = strings.Replace(query, "?", "$"+strconv.Itoa(i+1), 1)
	}
	return query
}
