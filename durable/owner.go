package durable

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/repeat"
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

// A Grant is the authority to write to an owner: only the holder of the current fence
// may commit. It is a plain value. It ends when another process acquires the owner. The
// store checks that at each commit; the value itself doesn't change.
type Grant struct {
	Owner string
	Fence uint64
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// grant is malformed.
func (g Grant) Check() error { return AdvanceFence{Owner: g.Owner, Fence: g.Fence}.Check() }

// Acquire takes the authority over an owner. It creates the owner in the machine's mode
// if it doesn't exist, and advances the fence. The previous holder loses its authority:
// its next commit returns a [*StaleFenceError].
//
// If the outcome stays unknown, the error is an [*UnknownOutcomeError], and you can call
// Acquire again. If the owner exists in another mode, it is an [*IdentityConflictError].
//
// With [Machine].PerTenant and a tenant in ctx, a new owner belongs to that tenant, and another tenant's owner is an
// [*OtherTenantError].
//
// If the host's store is a transaction of yours, the grant is valid only after that has
// committed.
func (h *Host[State, Command, Event]) Acquire(ctx context.Context, owner string) (Grant, error) {
	return h.untyped().acquire(ctx, owner)
}

func (h *untypedHost) acquire(ctx context.Context, owner string) (Grant, error) {
	if err := h.ready(ctx); err != nil {
		return Grant{}, err
	}
	if err := h.machine.checkOwner(owner); err != nil {
		return Grant{}, err
	}
	tenant := h.machine.tenantOf(ctx)
	create := CreateOwner{Owner: owner, Mode: h.machine.mode, Tenant: tenant}
	if _, err := repeat.WhileUnknown(ctx, h.repeats, func() (Head, error) { return h.store.CreateOwner(ctx, create) }); err != nil {
		return Grant{}, err
	}
	// A request of unknown outcome is followed by one for a greater fence.
	next := AdvanceFence{Owner: owner, Next: true, Tenant: tenant}
	head, err := repeat.WhileUnknown(ctx, h.repeats, func() (Head, error) { return h.store.AdvanceFence(ctx, next) })
	if err != nil {
		return Grant{}, err
	}
	return Grant{Owner: owner, Fence: head.Fence}, nil
}

// Limits, the same on every backend. Larger input is refused before anything is read.
const (
	MaxPayloadBytes = 4 << 20   // one payload
	MaxCommitBytes  = 12 << 20  // all payloads, identities and the fingerprint of one commit
	MaxCommitItems  = 1000      // events, effects and receipts of one commit together
	MaxOwnerBytes   = 480       // an owner id; shorter than other identities, so that proof.RepairEffectID returns one
	MaxVersion      = 1<<31 - 1 // a schema or codec version
	MaxLatest       = 100       // latest values of one commit
	MaxReasonBytes  = 4 << 10   // an operator's reason
)

// A Version has the two versions of a payload. They are independent of each other.
type Version struct {
	Schema uint32
	Codec  uint32
}

// A Payload is bytes with a schema version and a codec version, each from 1 to
// [MaxVersion]. Stores return the bytes unchanged and never interpret them. Nil and
// empty bytes are the same, and allowed.
type Payload struct {
	SchemaVersion uint32
	CodecVersion  uint32
	Bytes         []byte
}

// Version returns both versions.
func (p Payload) Version() Version { return Version{p.SchemaVersion, p.CodecVersion} }

// Equal reports whether both payloads have the same versions and bytes. Nil and empty
// bytes are equal.
func (p Payload) Equal(q Payload) bool {
	return p.SchemaVersion == q.SchemaVersion && p.CodecVersion == q.CodecVersion && bytes.Equal(p.Bytes, q.Bytes)
}

// Clone returns a copy that shares no memory with p. The copy's bytes are never nil.
func (p Payload) Clone() Payload {
	p.Bytes = append([]byte{}, p.Bytes...)
	return p
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// payload is malformed or too large. The field is the payload's name in the error.
func (p Payload) Check(field string) error {
	switch {
	case p.SchemaVersion < 1 || p.SchemaVersion > MaxVersion:
		return &countersign.MalformedError{Field: field, Reason: fmt.Sprintf("has schema version %d, outside 1 to 2^31-1", p.SchemaVersion)}
	case p.CodecVersion < 1 || p.CodecVersion > MaxVersion:
		return &countersign.MalformedError{Field: field, Reason: fmt.Sprintf("has codec version %d, outside 1 to 2^31-1", p.CodecVersion)}
	case len(p.Bytes) > MaxPayloadBytes:
		return &countersign.LimitError{Field: field, Unit: "bytes", Limit: MaxPayloadBytes, Actual: int64(len(p.Bytes))}
	}
	return nil
}
