package eventlog

import (
	"context"

	"github.com/countersign/countersign"
)

// Store is the event log of a backend: the definitions of event stores, and the
// sequences of their namespaces. Every backend implements it.
//
// All methods are safe for concurrent use. The store shares no memory with requests or
// results. It refuses malformed input ([countersign.ErrMalformed]) before it reads
// anything.
//
// If a context ends before the store has taken the request, nothing is written, and the
// error matches both the context's error and [countersign.ErrRetryable]. If the context
// ends later, the error may be an [*UnknownOutcomeError]. The result is never wrong.
type Store interface {
	// RegisterEventTypes registers all event types of the request, or none. You can
	// register the same schema again: that changes nothing. If a generation is
	// registered with another schema, the error is a [*SchemaChangedError]. If a schema
	// can't be used, it is a [*SchemaError]. Concurrent registrations wait for each
	// other.
	RegisterEventTypes(ctx context.Context, req RegisterEventTypes) (Registered, error)

	// RegisterConstraints adds, replaces and removes constraints. It carries out all
	// changes of the request, or none.
	//
	// Register the event types first. The error is a [*countersign.MalformedError] if a constraint names an unknown
	// type, or a property that the schemas of all its type's generations rule out.
	RegisterConstraints(ctx context.Context, req RegisterConstraints) (Registered, error)

	// ReadDefinitions returns everything that is registered in an event store, ordered
	// by kind, name and generation. Removed constraints have an empty body.
	ReadDefinitions(ctx context.Context, eventStore string) (Definitions, error)

	// AppendEvents appends all events of a batch, or none. If events violate their
	// schema or a constraint, the error is a [*ViolationsError]. Otherwise, if
	// concurrency scopes are violated, it is a [*ScopesViolatedError]. If the sequence
	// has no numbers left, it is a [*SequenceOverflowError].
	//
	// Numbers begin at 0, have no gaps, and become visible in order: after a reader has
	// seen a number, no event with a lower number appears any more.
	AppendEvents(ctx context.Context, req AppendEvents) (Appended, error)

	// ReadEvents returns a page of events in the order of their numbers. For a sequence
	// without events, the page is empty. If From is above the number that the next event
	// gets, the error is an [*AheadError]. If the request names an incarnation that is gone,
	// it is an [*IncarnationError].
	ReadEvents(ctx context.Context, req ReadEvents) (Page, error)

	// ReadTail returns the end of a sequence, and the last number that matches a filter.
	ReadTail(ctx context.Context, req ReadTail) (Tail, error)

	// AwaitEvents waits until the sequence has an event with the number From or a
	// higher one. Appends wake it if the backend supports that. It also polls, so it
	// never misses one. When ctx ends, it returns an error that matches the context's
	// error. It returns the same errors as ReadEvents if the events can never come.
	AwaitEvents(ctx context.Context, req AwaitEvents) error

	// DropNamespace deletes a namespace: its sequences, receipts, observers and queue, all in one
	// transaction. Until that has ended, readers still find everything. What others write
	// meanwhile is deleted, too, or it stays: then its sequences are new ones, see [Tail].
	//
	// It also deletes the rows of the table new_jobs that ask for jobs in that queue, and the dead letters that were made of such rows.
	//
	// On MongoDB and SQLite, a large namespace takes several transactions, unless the call is in one of yours.
	// No reader finds a part of a
	// sequence or of the queue. Until the last transaction, appends and requests for receipts get a retryable error. After an
	// [*UnknownOutcomeError], call DropNamespace again. Retention finishes the work, too.
	DropNamespace(ctx context.Context, ns countersign.Namespace) (Dropped, error)
}

// Dropped counts what a call of [Store.DropNamespace] has deleted.
type Dropped struct {
	Occurrences int64 // of the work queue
	Sequences   int64
	Events      int64
	Receipts    int64
	Observers   int64
	// Settlement tells whether the transaction has committed. It is nil if the deletion
	// is already durable.
	Settlement *countersign.Settlement
}

// An Indexer completes the constraint index of a sequence after constraints have changed. Every
// backend implements it. Appends do it themselves, but wait for it.
type Indexer interface {
	// BuildIndex does the next step, of some hundred events. Call it until the progress is
	// complete. You can stop at any time and go on later.
	BuildIndex(ctx context.Context, s Sequence) (IndexProgress, error)
}

// IndexProgress is how far a constraint index is complete.
type IndexProgress struct {
	Through  uint64 // events with lower numbers are indexed
	Next     uint64 // the sequence's next number
	Complete bool
}

// DefaultSequence is the name of a sequence whose Name is empty.
const DefaultSequence = "log"

// A Sequence is an ordered log of events in a namespace. The first append creates it.
// An empty Name means [DefaultSequence].
type Sequence struct {
	Namespace countersign.Namespace
	Name      string
}

// Log returns the namespace's default sequence.
func Log(ns countersign.Namespace) Sequence { return Sequence{Namespace: ns, Name: DefaultSequence} }

// Named returns the sequence with its default name filled in. Stores use only such
// sequences as keys.
func (s Sequence) Named() Sequence {
	if s.Name == "" {
		s.Name = DefaultSequence
	}
	return s
}

// Check returns the first error that [countersign.CheckIdentity] finds in the names.
func (s Sequence) Check() error {
	if err := s.Namespace.Check(); err != nil {
		return err
	}
	return countersign.CheckIdentity("sequence", s.Named().Name)
}
