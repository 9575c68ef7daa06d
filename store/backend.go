package store

import (
	"context"
	"database/sql"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/trigger"
)

// Store is the interface for durable owners. Its methods are CreateOwner, LoadOwner, CommitOwner, AdvanceFence,
// RecordReceipt, ReadHistory and ReadPending, which [durable.Store] describes.
type Store = durable.Store

// ReceiptStore is the interface for effect receipts. Its methods are AppendWithReceipt, RecordEffect, ReadReceipt and
// ListReceipts, which [receipt.Store] describes.
type ReceiptStore = receipt.Store

// OccurrenceQueue is the interface of the work queue. Its methods are RecordOccurrences, ClaimOccurrences, RenewLease,
// CompleteOccurrence, FailOccurrence, ReleaseOccurrence and ReadOccurrence, which [occurrence.Queue] describes.
type OccurrenceQueue = occurrence.Queue

type (
	// OwnerOperations is the interface for operators of durable owners.
	OwnerOperations = durable.Operations
	// EventStore is the interface of the event log.
	EventStore = eventlog.Store
	// ObserverStore is the interface for observers.
	ObserverStore = eventlog.Observers
	// TriggerStore is the interface for triggers.
	TriggerStore = trigger.Store
	// OccurrenceOperations is the interface for operators of the work queue.
	OccurrenceOperations = occurrence.Operations
	// OccurrenceSchedules is the interface for schedules.
	OccurrenceSchedules = occurrence.Schedules
	// EffectStore is the interface for relays, which publish the effects of owners.
	EffectStore = relay.Store
	// EffectOperations is the interface for operators of relays.
	EffectOperations = relay.Operations
	// ProjectionStore is the interface for projections.
	ProjectionStore = projection.Store
	// EvidenceLedger is the interface of gates, which acknowledge messages.
	EvidenceLedger = ack.Ledger
	// EvidenceOperations is the interface for operators of gates.
	EvidenceOperations = ack.Operations
	// AnswerStore has the answers of once.Do.
	AnswerStore = once.Answers
	// AuditStore has what operators have done.
	AuditStore = audit.Store
)

// Backend is what most functions of the library need of a store. Stores have some more methods, so embed a [Wrapper] to wrap one.
type Backend interface {
	Store
	OwnerOperations
	EventStore
	ObserverStore
	ReceiptStore
	TriggerStore
	OccurrenceQueue
	OccurrenceOperations
	OccurrenceSchedules
	EffectStore
	EffectOperations
	ProjectionStore
	EvidenceLedger
	EvidenceOperations
	AnswerStore
	AuditStore
}

// Transactor is a backend that can run several requests in one transaction.
type Transactor interface {
	// Atomically calls body in a transaction and commits it if body returns nil. If body
	// returns an error or panics, the transaction is rolled back. Atomically returns
	// that error unchanged, so it may match none of the four kinds.
	//
	// After a failure that wrote nothing, Atomically may call body again. So everything
	// that body does outside of the transaction must be safe to repeat.
	//
	// Results of tx are settled only after Atomically has returned nil. To check whether
	// you may acknowledge a message, keep the result in a variable outside of body and
	// call its AckSafe method afterwards.
	//
	// You can continue to use the transaction after a request was refused. After body
	// has returned, tx returns [ErrTxDone]. In body, call only tx and not the backend
	// itself: with body's context, a call that would wait for its own transaction
	// returns [ErrNestedTransaction].
	//
	// If the result of the commit is unknown, the error is a
	// [*durable.UnknownOutcomeError].
	Atomically(ctx context.Context, body func(ctx context.Context, tx Backend) error) error
}

// Atomically runs body in a transaction of b: see [Transactor]. If b doesn't support
// transactions, the error is an [*UnsupportedError].
func Atomically(ctx context.Context, b Backend, body func(ctx context.Context, tx Backend) error) error {
	t, err := require[Transactor](b, "Atomically")
	if err != nil {
		return err
	}
	if body == nil {
		return &countersign.MalformedError{Field: "body", Reason: "is nil"}
	}
	return t.Atomically(ctx, body)
}

// Capabilities says which interfaces a backend implements.
type Capabilities struct {
	Owners       bool // [durable.Store]
	Closing      bool // [durable.Operations]
	Transactions bool // [Transactor]
	Events       bool // [eventlog.Store]
	Observers    bool // [eventlog.Observers]
	Receipts     bool // [receipt.Store]
	Queues       bool // [trigger.Store], and the interfaces of package occurrence
	Relays       bool // [relay.Store] and [relay.Operations]
	Projections  bool // [projection.Store]
	Evidence     bool // [ack.Ledger] and [ack.Operations]
	Retention    bool // [retention.Store]
	Audit        bool // [audit.Store] and [once.Answers]
}

// CapabilitiesOf returns the interfaces that b implements.
func CapabilitiesOf(b any) (c Capabilities) {
	_, c.Owners = b.(durable.Store)
	_, c.Closing = b.(durable.Operations)
	_, c.Transactions = b.(Transactor)
	_, c.Events = b.(eventlog.Store)
	_, c.Observers = b.(eventlog.Observers)
	_, c.Receipts = b.(receipt.Store)
	_, c.Queues = b.(interface {
		trigger.Store
		occurrence.Queue
		occurrence.Operations
		occurrence.Schedules
	})
	_, c.Audit = b.(interface {
		audit.Store
		once.Answers
	})
	_, c.Retention = b.(retention.Store)
	if w, ok := b.(interface{ wrapped() Backend }); ok { // a [Wrapper] has the methods even if its backend has not
		wrapped := CapabilitiesOf(w.wrapped())
		c.Transactions = c.Transactions && wrapped.Transactions
		c.Retention = c.Retention && wrapped.Retention
	}
	_, c.Projections = b.(projection.Store)
	_, c.Evidence = b.(interface {
		ack.Ledger
		ack.Operations
	})
	_, c.Relays = b.(interface {
		relay.Store
		relay.Operations
	})
	return c
}

// CheckContext checks the context of a request. A store calls it right after the
// request's Check method. If ctx is nil, the error is a [*countersign.MalformedError].
// If it has ended, it is a [*NotTakenError].
func CheckContext(ctx context.Context) error {
	if ctx == nil {
		return &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	if err := ctx.Err(); err != nil {
		return &NotTakenError{Err: countersign.ContextError(ctx)}
	}
	return nil
}

// CheckHandle checks a handle of database/sql that the caller has opened. If it is nil, or was not made by [sql.Open] or [sql.OpenDB],
// the error is a [*countersign.MalformedError].
func CheckHandle(db *sql.DB) (err error) {
	if db == nil {
		return &countersign.MalformedError{Field: "database handle", Reason: "is nil"}
	}
	defer func() {
		if recover() != nil {
			err = &countersign.MalformedError{Field: "database handle", Reason: "was not made by sql.Open"}
		}
	}()
	db.Driver()
	return nil
}
