package postgres

import (
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"reflect"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
)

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
	e.Where = field('W')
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
	'S': {"Severity"}, 'M': {"Message"}, 'R': {"Routine"}, 'W': {"Where"},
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
