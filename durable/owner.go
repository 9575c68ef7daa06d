package durable

import (
	"time"

	"github.com/countersign/countersign/internal/valid"
)

// A Mode says how an owner's state is stored. It can't change after the owner was
// created.
type Mode string

const (
	// EventHistory keeps every event, in position order.
	EventHistory Mode = "event_history"
	// Snapshot keeps only the latest state and its position. It proves the current
	// state, but not the history.
	Snapshot Mode = "snapshot"
)

// Valid reports whether m is one of the two modes.
func (m Mode) Valid() bool { return m == EventHistory || m == Snapshot }

// A Head is an owner's own row in the store: its mode, position and current fence.
type Head struct {
	Owner    string
	Mode     Mode
	Position uint64 // 0 before the first commit
	Fence    uint64

	Closed bool // by an operator: see [Operations]
	Erased bool

	// PrunedThrough is zero, or the inbox records of messages that were published until then may be deleted.
	PrunedThrough time.Time
}

// CheckOwner checks that id is a valid owner id: an identity of at most [MaxOwnerBytes]
// bytes. The error is a [*countersign.MalformedError] or a [*countersign.LimitError].
func CheckOwner(id string) error {
	return valid.IdentityWithin("owner id", id, MaxOwnerBytes)
}
