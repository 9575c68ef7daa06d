// Package firstformat has what the backends share to convert the stores of release 72a88a7.
//
// A conversion writes the tables as the first step of today's schema makes them. That step never
// changes, so the converters don't follow later ones: those run afterwards, as on any other store.
package firstformat

import (
	_ "embed"
	"strconv"
	"strings"

	"github.com/countersign/countersign/store"
)

// LockoutVersion is a schema version that no release knows. A conversion stores it to keep earlier
// releases from opening a store.
const LockoutVersion = 1_000_000

// UnconvertedError says that a store has the first format, or that its conversion is unfinished.
type UnconvertedError struct {
	Known int // the schema version that this library knows
}

func (e *UnconvertedError) Error() string {
	return "store: the data has the format of release 72a88a7: call Migrate, or run countersign migrate, to convert it"
}

// Unwrap returns a [*store.SchemaVersionError]. Its Found is 0, because the version numbers of the
// first format count other steps.
func (e *UnconvertedError) Unwrap() error { return &store.SchemaVersionError{Known: e.Known} }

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

// Columns returns the columns that the first format has on both SQLite and Postgres, each as
// "table.column". versions is the name of the table of schema versions.
func (d Dialect) Columns(versions string) []string {
	const payload = " schema_version codec_version bytes"
	var all []string
	add := func(table, columns string) {
		for column := range strings.FieldsSeq(columns) {
			all = append(all, table+"."+column)
		}
	}
	add(versions, "version oldest_library applied_at")
	add("owners", "owner_key owner_id mode position fence")
	add("history", "owner_key position"+payload)
	add("snapshots", "owner_key position"+payload)
	add("inbox", "owner_key inbox_id fingerprint committed_through")
	add("outbox", "owner_key effect_id accepted_at receipt_id"+payload)
	add("receipts", "owner_key receipt_id effect_id outcome recorded_at fence"+payload)
	add("event_stores", "event_store revision constraints")
	add("definitions", "event_store kind name generation body")
	add("sequences", "sequence_key event_store namespace name next indexed building through")
	add("events", "sequence_key number generation source source_type stream_type stream_id subject tags content occurred "+
		"correlation_id causation_id caused_by "+d.EventType)
	add("event_tags", "sequence_key tag number")
	add("claims", "sequence_key index_key source number "+d.ClaimValue)
	add("effect_receipts", "event_store namespace effect outcome sequence first last reasons epoch recorded_at response "+d.Occurrence)
	add("observers", "observer_key event_store namespace sequence name next replay_before fence holder lease_until")
	add("observer_partitions", "observer_key source replay_before attempts quarantined retry_at last_error operator operator_at "+d.PartitionNext)
	return all
}

// RefuseAdditions returns a [*store.UnusableError] that names the user's additions to the old
// tables, or nil if there are none.
func RefuseAdditions(additions []string) error {
	if len(additions) == 0 {
		return nil
	}
	return &store.UnusableError{Reason: "the conversion would lose what you have added to the tables (" + strings.Join(additions, "; ") +
		"): remove it, convert, and add it again"}
}
