package postgres

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"reflect"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"
)

// A pgxDriverConn is what a connection of database/sql has inside. It is zero for other drivers than pgx's.
type pgxDriverConn struct {
	conn      *pgx.Conn
	own       *driverConn // nil unless it is from a [connector]
	isWrapped bool
}

// unwrapPGX looks inside a driver's connection, also through wrappers that have a method Raw.
func unwrapPGX(c any) (found pgxDriverConn) {
	switch c := c.(type) {
	case *driverConn:
		return pgxDriverConn{conn: c.Conn(), own: c}
	case *stdlib.Conn:
		return pgxDriverConn{conn: c.Conn()}
	case interface{ Raw() sqldriver.Conn }:
		found = unwrapPGX(c.Raw())
		found.isWrapped = true
	}
	return found
}

// A pgxWitness stands in for the first argument of a statement, and finds out whether pgx runs that. A *sql.Tx has no
// other way to tell. pgx takes the witness for a [pgx.QueryRewriter], and other drivers for a [sqldriver.Valuer]. Both
// get the argument from it.
type pgxWitness struct {
	first any
	conn  *pgx.Conn // is set if pgx has run the statement
}

// RewriteQuery implements [pgx.QueryRewriter].
func (w *pgxWitness) RewriteQuery(_ context.Context, conn *pgx.Conn, text string, rest []any) (string, []any, error) {
	w.conn = conn
	return text, append([]any{w.first}, rest...), nil
}

// Value implements [sqldriver.Valuer].
func (w *pgxWitness) Value() (sqldriver.Value, error) {
	return sqldriver.DefaultParameterConverter.ConvertValue(w.first)
}

// keepsNoPlans reports whether the handle's driver has the server plan each statement anew.
func keepsNoPlans(db *sql.DB) bool {
	t := reflect.TypeOf(db.Driver())
	if t != nil && t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t != nil && slices.Contains([]string{"github.com/lib/pq", "github.com/uptrace/bun/driver/pgdriver"}, t.PkgPath())
}
