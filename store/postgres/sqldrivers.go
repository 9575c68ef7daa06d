package postgres

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"reflect"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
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

// The errors of other drivers are known by their shape, because to import a driver would register it.

// A stateError is a server's error as lib/pq and older versions of pgx have it.
type stateError interface {
	error
	SQLState() string
}

// A fieldError is a server's error with the fields of the protocol, as bun's pgdriver has it.
type fieldError interface {
	error
	Field(code byte) string
}

// serverErrorOfOtherDriver returns the server's error in err as pgx would have it, or nil.
func serverErrorOfOtherDriver(err error) *pgconn.PgError {
	var field func(code byte) string
	if e, ok := errors.AsType[fieldError](err); ok {
		field = e.Field
	} else if e, ok := errors.AsType[stateError](err); ok {
		field = func(code byte) string { return fieldOf(e, code) }
	}
	if field == nil || field('C') == "" {
		return nil
	}
	e := &pgconn.PgError{Code: field('C'), Severity: field('S'), SeverityUnlocalized: field('V'), Message: field('M'), SchemaName: field('s'), TableName: field('t'), Routine: field('R')}
	e.Where, e.Hint = field('W'), field('H')
	switch {
	case e.SeverityUnlocalized != "":
	case strings.HasPrefix(e.Code, "23"), e.Code == serializationFailure, e.Code == deadlockDetected:
		e.SeverityUnlocalized = "ERROR" // lib/pq has only the server's language
	default:
		e.SeverityUnlocalized = e.Severity
	}
	return e
}

// fieldNames are the names that drivers give to the fields of the protocol.
var fieldNames = map[byte][]string{
	'S': {"Severity"}, 'M': {"Message"}, 'R': {"Routine"}, 'W': {"Where"}, 'H': {"Hint"},
	's': {"Schema", "SchemaName"}, 't': {"Table", "TableName"},
}

func fieldOf(err stateError, code byte) string {
	if code == 'C' {
		return err.SQLState()
	}
	fields := reflect.Indirect(reflect.ValueOf(err))
	if fields.Kind() != reflect.Struct {
		return ""
	}
	for _, name := range fieldNames[code] {
		if field := fields.FieldByName(name); field.Kind() == reflect.String {
			return field.String()
		}
	}
	return ""
}

// isBadConn reports whether database/sql or its driver has given a connection up. lib/pq also says so after it
// has sent a statement.
func isBadConn(err error) bool {
	return errors.Is(err, sqldriver.ErrBadConn) || errors.Is(err, sql.ErrConnDone)
}

// isCommitOfFailedTx reports whether a commit became a rollback, because a statement had failed.
func isCommitOfFailedTx(err error) bool {
	return errors.Is(err, pgx.ErrTxCommitRollback) || strings.Contains(strings.ToLower(err.Error()), "pq: could not complete operation in a failed transaction")
}
