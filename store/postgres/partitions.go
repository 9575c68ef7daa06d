package postgres

import (
	"errors"
	"regexp"

	"github.com/countersign/countersign/store/postgres/internal/pgsql"
)

// # Partitioned tables
//
// An administrator may partition the library's tables by columns of their keys. Two things then differ:
//
//   - A row's address (ctid) is unique only within its partition, so a DELETE by address also compares the key.
//   - The server's error for a duplicate key names the partition, which can have any name and be in any schema.

// partitionRaceError says that a row which was to be new exists in a partition of one of the library's tables.
type partitionRaceError struct{ err error }

func (e *partitionRaceError) Error() string { return e.err.Error() }
func (e *partitionRaceError) Unwrap() error { return e.err }

func isPartitionRace(err error) bool {
	_, ok := errors.AsType[*partitionRaceError](err)
	return ok
}

// markPartitionRace wraps the error of a statement if it is a duplicate key in a partition, for [isInsertRace].
//
// The library's writes name only its own tables, so a duplicate in a table with another name is either in a partition,
// or a user's trigger has written it. The error of a trigger has a context, which names the trigger's function. A
// deferred constraint has none, but it fails the COMMIT, and not the write.
func markPartitionRace(st *pgsql.Statement, err error) error {
	e := serverError(err)
	if e == nil || e.Code != uniqueViolation || !st.IsWrite() {
		return err
	}
	if hasFunctionContext(e.Where) || e.TableName == "" || isOwnTable(e.TableName) { // some drivers name no table
		return err
	}
	return &partitionRaceError{err}
}

const loggedValue = `(?:NULL|'(?:[^']|'')*')`

// onlyParameters matches a context that is nothing but the line which log_parameter_max_length_on_error adds, such as
// "unnamed portal with parameters: $1 = 'a', $2 = NULL". The server translates the words of that line, but not its
// list. A value can have line breaks, and a function would add a line of its own.
var onlyParameters = regexp.MustCompile(`^.*\$1 = ` + loggedValue + `(?:, \$\d+ = ` + loggedValue + `)*[^'\n]*$`)

// hasFunctionContext reports whether the context of a server's error says that a function has raised it.
func hasFunctionContext(where string) bool { return where != "" && !onlyParameters.MatchString(where) }
