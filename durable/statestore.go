package durable

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// MaxStateBytes is the greatest size of the data of a [StateCheckpoint].
const MaxStateBytes = 12 << 20

// StateStore keeps one [StateCheckpoint] for each owner, for hosts with [HostOptions].Checkpoints. Every backend
// implements it, and so do its transactions. Closing an owner deletes its checkpoint.
//
// If the owner does not exist, both methods return an [*UnknownOwnerError].
type StateStore interface {
	// ReadStateCheckpoint returns the checkpoint of an owner. Its position is never past the owner's. If there is none,
	// the result has position 0 and no data.
	ReadStateCheckpoint(ctx context.Context, owner string) (StateCheckpoint, error)

	// SaveStateCheckpoint replaces the checkpoint of an owner. One with position 0 deletes it. Nothing is stored for an
	// owner that is closed. If the owner has not reached the position, the error is a [*PositionConflictError].
	// After an [*UnknownOutcomeError], you can repeat the request.
	SaveStateCheckpoint(ctx context.Context, c StateCheckpoint) error
}

// A StateCheckpoint is the state of an owner after the events up to a position. It only saves time: a [Host] gives the
// same results without it.
type StateCheckpoint struct {
	Owner    string
	Position uint64
	Data     []byte // in a format of the host; at most [MaxStateBytes]
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the checkpoint is malformed.
func (c StateCheckpoint) Check() error {
	if err := CheckOwner(c.Owner); err != nil {
		return err
	}
	if n := len(c.Data); n > MaxStateBytes {
		return &countersign.LimitError{Field: "state checkpoint", Unit: "bytes", Limit: MaxStateBytes, Actual: int64(n)}
	}
	if c.Position == 0 && len(c.Data) > 0 {
		return &countersign.MalformedError{Field: "state checkpoint", Reason: "has data, and no position"}
	}
	return valid.Integer("position", c.Position)
}
