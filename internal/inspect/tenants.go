package inspect

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/occurrence"
)

// A LinkedJob has what leads to a job, and whether it can still run.
type LinkedJob struct {
	Scope                         countersign.Scope
	Number                        uint64
	Trigger, IdempotencyID        string
	UniqueKey, OrderKey, LimitKey string
	Cause                         countersign.Subject

	HasEnded   bool
	LeaseUntil time.Time // also of a job that was cancelled while it ran, until its worker gives it back
}

// ID computes the job's id.
func (j LinkedJob) ID() string { return occurrence.ID(j.Scope, j.Trigger, j.IdempotencyID) }

// A JobRef names a job within its queue.
type JobRef struct {
	ID     string
	Number uint64
}

// An EffectRef names an outbox message.
type EffectRef struct{ Owner, ID string }

// An Eraser has the writes of erasures that concern many records. Each takes as many transactions as it needs, handles its records in
// their order, skips those that are gone, and can be repeated after an error. Only EraseLimitKeys writes to the audit log.
type Eraser interface {
	// StopJobs cancels unfinished jobs. Flows undo nothing, and nothing is compensated. The jobs keep their causes and keys.
	StopJobs(ctx context.Context, scope countersign.Scope, jobs []JobRef, operator, reason string) error

	// DeleteJobs deletes jobs with their ids, steps and calls. It skips those that can still run.
	DeleteJobs(ctx context.Context, scope countersign.Scope, jobs []JobRef) error

	// RejectEffects gives pending outbox messages a rejection as their receipt, so that no relay gets them. It leaves those that a
	// relay holds under its lease, and returns them.
	RejectEffects(ctx context.Context, effects []EffectRef) (leased []EffectRef, err error)

	// DeleteEffects deletes outbox messages with their receipts and errors. It stops at the first one that is pending.
	DeleteEffects(ctx context.Context, effects []EffectRef) error

	// EraseLimitKeys deletes the rows that named limits have for some keys, with their own values. A row stays while it is in use.
	EraseLimitKeys(ctx context.Context, req EraseLimitKeys) error
}

// EraseLimitKeys is the request of [Eraser.EraseLimitKeys].
type EraseLimitKeys struct {
	Keys []LimitKey

	// IsErased reports whether the caller is about to erase a schedule or a finished job, which then is no use of its key. It can be nil.
	IsErased func(countersign.Subject) bool

	// KeepsValues spares a key that is paused or has values of its own, unless it IsName.
	KeepsValues bool

	// Act has the operator and the reason for the audit log. Without an operator, nothing is recorded.
	Act audit.Act
}

// A LimitKey is a key of all named limits in an event store.
type LimitKey struct {
	EventStore string // empty for all
	Key        string

	// IsName says that the key is the erased id or tenant itself, so that only schedules and unfinished jobs keep its rows. Any other
	// key can be shared, and is also kept by a finished job, and by a tenant of that name.
	IsName bool
}
