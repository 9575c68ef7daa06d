package inspect

import (
	"context"
	"time"
)

// A StorageReader is a [Port] that can tell what its database holds. That of a store is one, and that of a transaction is not.
type StorageReader interface {
	Port

	// ReadPruning returns how far each kind is pruned about which the store knows something. It reads a few rows.
	ReadPruning(ctx context.Context) ([]Pruning, error)

	// ReadSizes returns the size of each of [RecordKinds], in that order. Its cost does not grow with the store.
	ReadSizes(ctx context.Context) ([]Size, error)

	OldSnapshotFinder
}

// A ForEverNoter is the [Port] of a store.
type ForEverNoter interface {
	// NoteForEver records that a process has started which keeps these kinds on purpose. That only changes what operators are shown.
	NoteForEver(ctx context.Context, kinds ...RecordKind) error
}

// A RecordKind is what users call the rows of some tables. The values are in the command's JSON and in the labels of metrics.
type RecordKind string

// The kinds of records. Each table belongs to one.
const (
	AnswerRecords     RecordKind = "answers"
	JobRecords        RecordKind = "jobs"
	JobIDRecords      RecordKind = "job_ids"
	StepRecords       RecordKind = "steps"
	OutboxRecords     RecordKind = "outbox"
	EvidenceRecords   RecordKind = "evidence"
	DeadLetterRecords RecordKind = "dead_letters"
	InboxRecords      RecordKind = "inbox"
	OwnerRecords      RecordKind = "owners"
	EventRecords      RecordKind = "events"
	AuditRecords      RecordKind = "audit_log"
	OtherRecords      RecordKind = "other"
)

// RecordKinds returns all kinds, in the order in which operators see them.
func RecordKinds() []RecordKind {
	return []RecordKind{
		AnswerRecords, JobRecords, JobIDRecords, StepRecords, OutboxRecords, EvidenceRecords, DeadLetterRecords,
		InboxRecords, OwnerRecords, EventRecords, AuditRecords, OtherRecords,
	}
}

// A PruningMode says who prunes a kind of records.
type PruningMode int

// The modes of a [Pruning].
const (
	PrunedOnSchedule PruningMode = iota // by retention.Run
	PrunedOnDemand                      // by other callers; only Keep and Ended are known, of the last pass
	KeptForEver                         // on purpose: see [ForEverNoter]
)

// Pruning says which retention applies to a kind of records, and how far its passes have come. The times are the store's.
type Pruning struct {
	Kind        RecordKind
	Mode        PruningMode
	Keep        time.Duration // 0 if contracts decide
	Interval    time.Duration // between the beginnings of two passes
	Ended       time.Time     // of the last complete pass; zero before the first
	Due         time.Time     // of the pass after it
	ConfirmedAt time.Time     // when a runner last had this policy
}

// Unknown is a number of a [Size] that the backend can't tell.
const Unknown = -1

// A Size has the fields of driver.Size.
type Size struct {
	Rows  int64
	Bytes int64

	RowsEstimated, BytesEstimated bool
}

// Plus returns the sum of two sizes. A sum is unknown if a part is.
func (s Size) Plus(other Size) Size {
	sum := Size{Rows: Unknown, Bytes: Unknown}
	if s.Rows >= 0 && other.Rows >= 0 {
		sum.Rows = s.Rows + other.Rows
		sum.RowsEstimated = s.RowsEstimated || other.RowsEstimated
	}
	if s.Bytes >= 0 && other.Bytes >= 0 {
		sum.Bytes = s.Bytes + other.Bytes
		sum.BytesEstimated = s.BytesEstimated || other.BytesEstimated
	}
	return sum
}

// An OldSnapshotFinder is a driver whose readers can keep it from reusing space.
type OldSnapshotFinder interface {
	// FindOldSnapshot returns the oldest snapshot that is harming the store, or nil.
	FindOldSnapshot(ctx context.Context) (*OldSnapshot, error)
}

// The holders of an [OldSnapshot].
const (
	ConnectionHolder = "connection"
	StandbyHolder    = "standby"
	SlotHolder       = "replication_slot"
	PreparedHolder   = "prepared_transaction"
	ReaderHolder     = "reader"
)

// An OldSnapshot is converted to ops.OldSnapshot, which explains the fields.
type OldSnapshot struct {
	Holder      string
	Name        string
	PID         int
	Role        string
	Application string
	Client      string
	State       string
	Since       time.Time

	Transactions int64
	LogBytes     int64
}
