package projection

import (
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/internal/errkind"
	"github.com/countersign/countersign/internal/valid"
)

// MaxCheckpointBytes is the greatest size of a stored checkpoint: all ids and values of its entries together.
const MaxCheckpointBytes = 12 << 20

// Store keeps the checkpoints of projections, and the latest values of owners. Every backend implements it.
type Store interface {
	// ReadProgress returns an owner's head and its checkpoint in a projection, both from one consistent read. If
	// there is no checkpoint, it is the zero one. If the owner does not exist, the error is a
	// [*github.com/countersign/countersign/durable.UnknownOwnerError].
	ReadProgress(ctx context.Context, req ReadProgress) (Progress, error)

	// SaveCheckpoint replaces the checkpoint of an owner. If another one was saved since it was read, nothing is
	// written, and the error is a [*CheckpointConflictError]. For a request with a fence, see [SaveCheckpoint].Fence.
	SaveCheckpoint(ctx context.Context, req SaveCheckpoint) error

	// DropProjection deletes a projection: its checkpoints, and how far it has read the feed. While a runner holds its
	// lease, nothing is deleted, and the error is an [*eventlog.ObserverHeldError]. Runners without the lease end: see
	// [Projection.Run]. A later call of Run or CatchUp starts from nothing, so empty your own tables before it.
	DropProjection(ctx context.Context, name string) error

	// ReadLatest returns the latest values that an owner has committed after a position, ordered by name.
	ReadLatest(ctx context.Context, req ReadLatest) ([]durable.LatestValue, error)
}

// ReadProgress is the request of [Store.ReadProgress].
type ReadProgress struct {
	Projection string
	Owner      string

	// SkipPages leaves out the entries of a checkpoint that the store keeps in pages, as it does with large ones: see
	// [Progress].Paged. Without it, you get the same whether there are pages or not.
	SkipPages bool
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r ReadProgress) Check() error {
	if err := checkName(r.Projection); err != nil {
		return err
	}
	return durable.CheckOwner(r.Owner)
}

// reservedName is the name under which the store keeps the state checkpoints of hosts.
const reservedName = "countersign:states"

func checkName(name string) error {
	if name == reservedName {
		return &countersign.MalformedError{Field: "projection", Reason: "has a name that the store uses itself"}
	}
	return valid.IdentityWithin("projection", name, countersign.MaxIdentityBytes-len(checkpoints.ObserverPrefix))
}

// Progress is how far a projection has followed an owner.
type Progress struct {
	Head       durable.Head
	Checkpoint proof.Checkpoint

	// Paged says that [ReadProgress].SkipPages has left out the entries. Checkpoint then has only Through, which is that of
	// the pages. Continue it with [SaveCheckpoint].Steps. The checkpoint with its entries can be further ahead during an
	// upgrade.
	Paged bool
}

// SaveCheckpoint is the request of [Store.SaveCheckpoint].
type SaveCheckpoint struct {
	Projection string
	Owner      string
	From       uint64 // Through of the checkpoint that this one continues; 0 if there is none. Without entries, it can also replace that one
	Checkpoint proof.Checkpoint

	// Fence is that of the runner's claim on the observer [Key], or 0 to save without a claim. If the projection was
	// dropped since, the error is an [*eventlog.UnknownObserverError]. If it has another fence, the error is an
	// [*eventlog.StaleObserverError].
	Fence uint64

	// Steps take the place of Checkpoint, which must then be zero. They begin at From+1. The store applies them to its
	// checkpoint as [proof.Project] does, all or none, and usually reads and writes only the pages of their entities. If
	// one can't be applied, the error is a [*proof.ProjectionError].
	Steps []proof.Step
}

// Check returns the first error in the request: a [*countersign.MalformedError], a
// [*countersign.LimitError], or a [*proof.CorruptCheckpointError].
func (r SaveCheckpoint) Check() error {
	if err := (ReadProgress{Projection: r.Projection, Owner: r.Owner}).Check(); err != nil {
		return err
	}
	if err := valid.Integer("fence", r.Fence); err != nil {
		return err
	}
	if len(r.Steps) > 0 {
		return r.checkSteps()
	}
	if c := r.Checkpoint; c.Through < r.From || c.Through == r.From && len(c.Entries) > 0 {
		return &countersign.MalformedError{Field: "checkpoint", Reason: "does not continue the last one"}
	}
	if err := r.Checkpoint.Validate(); err != nil {
		return err
	}
	if size := sizeOf(r.Checkpoint); size > MaxCheckpointBytes {
		return &countersign.LimitError{Field: "checkpoint", Unit: "bytes", Limit: MaxCheckpointBytes, Actual: int64(size)}
	}
	return nil
}

// sizeOf returns the bytes of all ids and values of a checkpoint.
func sizeOf(c proof.Checkpoint) (size int) {
	for _, e := range c.Entries {
		size += len(e.EntityID) + len(e.Value)
	}
	return size
}

func (r SaveCheckpoint) checkSteps() error {
	if err := valid.Integer("position", r.From); err != nil {
		return err
	}
	if r.Steps[0].Position != r.From+1 || !r.Checkpoint.Equal(proof.Checkpoint{}) {
		return &countersign.MalformedError{Field: "steps", Reason: "don't begin after From, or come with a checkpoint"}
	}
	return nil
}

// ReadLatest is the request of [Store.ReadLatest].
type ReadLatest struct {
	Owner string
	After uint64 // values that were committed at a greater position
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a
// [*countersign.LimitError].
func (r ReadLatest) Check() error {
	if err := durable.CheckOwner(r.Owner); err != nil {
		return err
	}
	return valid.Integer("position", r.After)
}

// CheckpointConflictError says that somebody else has saved a checkpoint since it was read. Nothing was written.
// It matches [countersign.ErrConflict].
type CheckpointConflictError struct {
	Projection, Owner string
	From, Current     uint64 // positions
}

func (e *CheckpointConflictError) Error() string {
	return fmt.Sprintf("projection: %.80q has followed owner %.80q to position %d, not %d", e.Projection, e.Owner, e.Current, e.From)
}

// Is reports whether target is the error's kind.
func (e *CheckpointConflictError) Is(target error) bool { return target == countersign.ErrConflict }

// UnknownOutcomeError says that a checkpoint may or may not have been saved. Read it again. It matches
// [countersign.ErrUnknownOutcome].
type UnknownOutcomeError struct {
	Projection string
	Err        error
}

func (e *UnknownOutcomeError) Error() string {
	return fmt.Sprintf("projection: the outcome of a change of %.80q is unknown: %v", e.Projection, e.Err)
}

// Is reports whether target is the error's kind.
func (e *UnknownOutcomeError) Is(target error) bool { return target == countersign.ErrUnknownOutcome }

// Unwrap returns the cause.
func (e *UnknownOutcomeError) Unwrap() error { return errkind.Without(e.Err) }
