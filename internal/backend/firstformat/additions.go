package firstformat

import (
	"strings"

	"github.com/countersign/countersign/store"
)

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
