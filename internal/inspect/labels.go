package inspect

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
)

// Labels has the operations for the erasure of a data subject. None of them writes to the audit log.
type Labels interface {
	// ListLabelled returns the records that carry the label's subject, or its tenant if it has no subject.
	// It leaves out a gate's unfinished evidence without a reason. That keeps its label, also through EraseLabelled.
	ListLabelled(ctx context.Context, l datasubject.Label) ([]Labelled, error)

	// EraseLabelled erases a record like the request for a single one, and then deletes its label. It reports whether the record had
	// data. An outbox message must have been deleted before: see [Eraser]. The operator and the reason are for a job that it cancels.
	EraseLabelled(ctx context.Context, r Labelled, operator, reason string) (hadData bool, err error)

	// CountUnlabelled reads all answers, jobs, outbox messages and dead letters, and counts those that have data and no subject.
	CountUnlabelled(ctx context.Context) (map[Unlabelled]int, error)
}

// A LabelledKind is a kind of record that can have a label. The values are stored.
type LabelledKind string

// The kinds, with the names in their keys.
const (
	LabelledJob      LabelledKind = "job"      // event store, namespace, number
	LabelledAnswer   LabelledKind = "answer"   // handler, id
	LabelledFailure  LabelledKind = "failure"  // handler, id
	LabelledLetter   LabelledKind = "letter"   // key, nothing, letter
	LabelledRefusal  LabelledKind = "refusal"  // key, nothing, delivery
	LabelledEvidence LabelledKind = "evidence" // key; it has a label if it has a reason, or a gate has not finished it
	LabelledMessage  LabelledKind = "outbox"   // owner, nothing, effect
)

// IsKnown is false for a kind that a later release has added.
func (k LabelledKind) IsKnown() bool {
	return slices.Contains([]LabelledKind{LabelledJob, LabelledAnswer, LabelledFailure, LabelledLetter, LabelledRefusal, LabelledEvidence, LabelledMessage}, k)
}

// A LabelledKey names one record. An id can be used again after retention, so the key also has the record's time.
type LabelledKey struct {
	Kind      LabelledKind
	A, B, C   string
	CreatedAt int64 // Unix time in µs; 0 if the names never come again
}

// Labelled is a label with what it leads to.
type Labelled struct {
	LabelledKey
	Record  countersign.Subject // empty if the record is gone
	Job     LinkedJob           // zero for other kinds
	Message SentMessage         // likewise
}

// Unlabelled names a group of records without a subject.
type Unlabelled struct {
	Kind LabelledKind
	Name string // of the handler, or of the kind of job or message
}
