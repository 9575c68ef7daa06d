package migrate

import (
	"errors"
	"fmt"
	"strings"

	"github.com/countersign/countersign/store"
)

// Unversioned returns the error for a database whose table of versions is empty, and which can't be taken for a new store of the
// current version. problem says why, unless it is not a [*store.UnusableError]: then it is returned as it is.
func Unversioned(versionTable string, problem error) error {
	unusable, ok := errors.AsType[*store.UnusableError](problem)
	if !ok {
		return problem
	}
	why := strings.Replace(unusable.Reason, "its schema version", "the current schema version", 1) // see Mismatch
	return &store.UnusableError{Err: unusable.Err, Reason: fmt.Sprintf(
		"%[1]s is empty, as after a schema-only dump or a TRUNCATE, and %[2]s. Restore the rows of %[1]s from the original database or a backup. "+
			"If you need none of the data, drop the library's tables, views and functions instead, and run countersign migrate. "+
			"A test that empties the tables under an open store must leave out %[1]s: if one has not, close the store, and empty all tables again", versionTable, why)}
}

// Compact returns SQL without the differences that tools make when they copy a schema: in white space, and in lines that are comments.
func Compact(sql string) string {
	var words []string
	for line := range strings.Lines(sql) {
		if !strings.HasPrefix(strings.TrimSpace(line), "--") {
			words = append(words, strings.Fields(line)...)
		}
	}
	return strings.Join(words, " ")
}
