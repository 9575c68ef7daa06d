package conformance

import (
	"embed"
	"io/fs"
)

//go:embed durable-owner/*.json eventlog/*.json receipt/*.json occurrence/*.json acknowledgment/*.json schemas/*.json
var files embed.FS

// DurableOwner returns a file system with the four fixture files of the durable owner in
// its root: atomic_crash_boundary.json, ordered_replay.json,
// inbox_outbox_deduplication.json and projection_fingerprint.json. The schema
// durable-owner.json of [Schemas] describes them.
func DurableOwner() fs.FS { return sub("durable-owner") }

// EventLog returns a file system with the fixture files of the event log in its root:
// sequence.json, schema_and_constraint.json and concurrency_scope.json. The schema
// eventlog.json of [Schemas] describes them.
func EventLog() fs.FS { return sub("eventlog") }

// EffectReceipt returns a file system with the fixture files of the effect receipts in
// its root: first_writer_wins.json and effect_without_events.json. The schema
// receipt.json of [Schemas] describes them.
func EffectReceipt() fs.FS { return sub("receipt") }

// OccurrenceQueue returns a file system with the fixture files of the work queue in its
// root: delivery.json, failure.json and order.json. The schema occurrence.json of [Schemas]
// describes them.
func OccurrenceQueue() fs.FS { return sub("occurrence") }

// AcknowledgmentLedger returns a file system with the fixture files of the evidence ledger in
// its root: payment.json, states.json and deliveries.json. The schema acknowledgment.json of
// [Schemas] describes them.
func AcknowledgmentLedger() fs.FS { return sub("acknowledgment") }

// Schemas returns a file system with the JSON Schemas (draft 7) in its root. Each has
// the name of the directory whose fixtures it describes.
func Schemas() fs.FS { return sub("schemas") }

// sub returns a directory of the embedded files. It can't fail: fs.Sub returns an error
// only for an invalid name, and all names are constants of this file.
func sub(dir string) fs.FS {
	s, err := fs.Sub(files, dir)
	if err != nil {
		panic(err)
	}
	return s
}
