package inspect

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/countersign/countersign/audit"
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

// Problem says in a clause what the snapshot does to the store. The log, status and the console all use these words.
func (s OldSnapshot) Problem() string {
	if s.Holder == ReaderHolder {
		return "an old reader keeps SQLite from resetting its write-ahead log, so the log grows and reads get slower"
	}
	return "an old snapshot blocks vacuum, so tables grow and claims get slower"
}

// Culprit says who holds the snapshot, with all that is known. It can have any characters that a client has chosen.
func (s OldSnapshot) Culprit() string {
	var facts []string
	add := func(format, value string) {
		if value != "" {
			facts = append(facts, fmt.Sprintf(format, value))
		}
	}
	switch s.Holder {
	case ReaderHolder:
		return fmt.Sprintf("a connection that SQLite can't name; %d MB of the log wait for it", s.LogBytes/1e6)
	case SlotHolder:
		add("the replication slot %q", s.Name)
	case PreparedHolder:
		add("the prepared transaction %q", s.Name)
	default:
		add("the %s with pid "+fmt.Sprint(s.PID), s.Holder)
	}
	if len(facts) == 0 { // the name is empty or hidden
		add("a %s", strings.ReplaceAll(s.Holder, "_", " "))
	}
	add("role %q", s.Role)
	add("application %q", s.Application)
	add("client %s", s.Client)
	add("%s", s.State)
	if !s.Since.IsZero() {
		add("since %s UTC", s.Since.UTC().Format(time.DateTime))
	}
	return fmt.Sprintf("%s, %d transactions behind", strings.Join(facts, ", "), s.Transactions)
}

// Remedy says in whole sentences what to do.
func (s OldSnapshot) Remedy() string {
	switch s.Holder {
	case ReaderHolder:
		return "Look for a backup, an open sqlite3 shell, or a transaction or rows that a program has not closed. " +
			"After its end, the next writes reset the log."
	case SlotHolder:
		return "Start the standby that uses the slot, or end its long query. If it is gone for good, run SELECT pg_drop_replication_slot(NAME)."
	case PreparedHolder:
		return "Let its transaction manager finish it. If that is gone, run COMMIT PREPARED or ROLLBACK PREPARED with its name."
	case StandbyHolder:
		return "End the long query on that standby, or turn hot_standby_feedback off there."
	}
	remedy := fmt.Sprintf("If it is a backup, let it finish. Otherwise end its transaction, or run SELECT pg_terminate_backend(%d).", s.PID)
	if s.Since.IsZero() {
		remedy += " To see its client, state and age here, grant pg_read_all_stats to the role that asks."
	}
	return remedy
}

// The kinds of a [PruneMark].
const (
	MarkOfHandler = "handler"
	MarkOfOwner   = "owner"
	MarkOfScope   = "scope"
)

// A PruneMark says up to when the records of a handler, an owner or a scope of the ledger were pruned.
type PruneMark struct {
	Kind, Name string
	From, To   time.Time // before and after the repair
}

// LowerPruneMarks is the request of [Port].LowerPruneMarks.
type LowerPruneMarks struct {
	Act       audit.Act
	NotBefore time.Time // no mark is set to an earlier time; can be zero
	DryRun    bool
}
