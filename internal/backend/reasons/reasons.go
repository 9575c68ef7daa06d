// Package reasons has the values of store.UnusableError.Reason that the CLI acts on, so that it need not search an error's text.
//
// They are not typed causes, because a cause would change the error's text and its field Err. Programs compare both.
package reasons

import (
	"fmt"
	"slices"
)

// SharedSessions is why a prepared statement is missing on Postgres, or exists already.
const SharedSessions = "prepared statements do not survive this pooler, use default_query_exec_mode=cache_describe"

// otherJournalModes are all journal modes of SQLite except WAL.
var otherJournalModes = []string{"delete", "truncate", "persist", "memory", "off"}

// NotWAL returns the reason for a SQLite database that has another journal mode than WAL.
func NotWAL(mode string) string {
	return fmt.Sprintf("the journal mode is %q, not WAL: call Migrate, or run PRAGMA journal_mode = WAL, on a database in a file", mode)
}

// IsNotWAL reports whether a reason is from [NotWAL].
func IsNotWAL(reason string) bool {
	return slices.ContainsFunc(otherJournalModes, func(mode string) bool { return reason == NotWAL(mode) })
}
