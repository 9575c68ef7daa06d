package firstformat

import (
	_ "embed"
	"strconv"
	"strings"
)

// Tables returns the names of the first format's SQL tables, without that of the schema versions.
// Tables that requests lock first come first.
func Tables() []string {
	return []string{
		"owners", "sequences", "observers", "event_stores",
		"history", "snapshots", "inbox", "outbox", "receipts",
		"definitions", "events", "event_tags", "claims", "effect_receipts", "observer_partitions",
	}
}

// Renamed begins the name that an old table has while its rows are copied.
const Renamed = "first_format_"

// A Dialect has the SQL that differs between the first formats of SQLite and Postgres.
type Dialect struct {
	Qualifier string // stands before the name of each table

	// Columns of the old tables. Only EventTags can be an expression.
	EventType     string
	EventTags     string // the keys of the tags with NUL between them, or null
	ClaimValue    string
	Occurrence    string
	PartitionNext string
}

//go:embed copy.sql
var copyScript string

// CopyScript returns the statements that fill the new tables from the renamed ones. Records that had
// no time get now, which is in microseconds since 1970.
func (d Dialect) CopyScript(now int64) string {
	return strings.NewReplacer(
		"{new}", d.Qualifier,
		"{old}", d.Qualifier+Renamed,
		"{now}", strconv.FormatInt(now, 10),
		"{event_type}", d.EventType,
		"{event_tags}", d.EventTags,
		"{claim_value}", d.ClaimValue,
		"{occurrence}", d.Occurrence,
		"{partition_next}", d.PartitionNext,
	).Replace(copyScript)
}
