package durable

import (
	"context"
	"fmt"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// Limits of a page. Limit 0 in a request means [DefaultPageLimit]. A page also ends when its
// payloads reach [MaxPageBytes], but it has at least one item.
const (
	DefaultPageLimit = 100
	MaxPageLimit     = 10_000
	MaxPageBytes     = 8 << 20
)

// Store is what a backend implements for durable owners. Every method is one
// transaction. CreateOwner, CommitOwner, AdvanceFence and RecordReceipt read and lock
// the owner's row in it, even if they change nothing. So a receipt can't be recorded
// with an old fence while the fence advances.
//
// All methods are safe for concurrent use. The store shares no memory with requests or
// results. It refuses malformed input ([countersign.ErrMalformed]) before it reads
// anything.
//
// If a context ends before the store has taken the request, nothing is written, and the
// error matches both the context's error and [countersign.ErrRetryable]. If the context
// ends later, the error may be an [*UnknownOutcomeError]. The result is never wrong.
//
// [CreateOwner], [LoadOwner], [AdvanceFence] and the Label of a [Commit] can name a tenant. Another tenant's owner is
// then an [*OtherTenantError], before any other result that depends on the owner, such as a duplicate. A store that
// ignores [Commit].Label ignores these tenants too.
type Store interface {
	// CreateOwner creates an owner at position 0. If the owner exists with the same
	// mode, it is returned unchanged, with its current fence. If it exists with
	// another mode, the error is an [*IdentityConflictError].
	CreateOwner(ctx context.Context, req CreateOwner) (Head, error)

	// LoadOwner returns the owner's complete image, or the requested parts, from one
	// consistent read. If the owner does not exist, the error is an
	// [*UnknownOwnerError].
	LoadOwner(ctx context.Context, req LoadOwner) (Image, error)

	// CommitOwner writes everything in the commit, or nothing. The first check that
	// fails decides the error:
	//
	//  1. The commit is malformed: [*countersign.MalformedError] or
	//     [*countersign.LimitError]. The owner does not exist: [*UnknownOwnerError].
	//  2. The inbox id is recorded with another fingerprint:
	//     [*IdentityConflictError]. With the same fingerprint, or with one that
	//     matches as [FingerprintPayload] says, the commit is a
	//     duplicate: the result has the position after the first commit, and nothing
	//     else is checked. Otherwise, if an operator has closed the owner:
	//     [*ClosedError]. If the message is so old that its inbox record may have been
	//     deleted: [*countersign.RetentionGapError].
	//  3. The fence is not the current one: [*StaleFenceError].
	//  4. The owner is at another position: [*PositionConflictError].
	//  5. An effect id exists with other content: [*IdentityConflictError].
	//  6. A receipt id exists with other content: [*IdentityConflictError]. Its
	//     effect does not exist: [*UnknownEffectError]. Its effect has another receipt:
	//     [*EffectAlreadyReceiptedError].
	//  7. The state change does not fit the owner's mode: [*StateModeMismatchError].
	//  8. No position is left: [*PositionOverflowError].
	CommitOwner(ctx context.Context, c Commit) (Committed, error)

	// AdvanceFence sets a new fence, so that requests with the old one are refused. If
	// the new fence is not greater than the current one, the error is a
	// [*FenceDidNotAdvanceError]. If the owner does not exist, it is an
	// [*UnknownOwnerError]. After an unknown outcome, don't repeat a request with a fence
	// of yours: advance to a greater one. A request with Next can be repeated.
	AdvanceFence(ctx context.Context, req AdvanceFence) (Head, error)

	// RecordReceipt records how an effect ended, after it was published. It does not
	// change the owner's position. The request needs the owner's current fence. A
	// publisher without a [Grant] reads it with LoadOwner and the zero [Parts]. It
	// must not acquire the owner for that.
	//
	// If the receipt was recorded before with the same content, the result is a
	// duplicate, with any fence. With other content, the error is an
	// [*IdentityConflictError]. The next checks are, in this order, [*StaleFenceError],
	// [*UnknownEffectError] and [*EffectAlreadyReceiptedError]. If the owner does not
	// exist, the error is an [*UnknownOwnerError].
	RecordReceipt(ctx context.Context, req RecordReceipt) (ReceiptRecorded, error)

	// ReadHistory returns the records after a position, in position order. An empty
	// page means that there are no more records yet. For an owner in Snapshot mode it
	// is always empty. If the owner does not exist, the error is an
	// [*UnknownOwnerError].
	ReadHistory(ctx context.Context, req ReadHistory) ([]Record, error)

	// ReadPending returns the effects without a terminal receipt that come after a
	// cursor, ordered by AcceptedAt and then by id. An empty page means that there are
	// no more. If the owner does not exist, the error is an [*UnknownOwnerError].
	ReadPending(ctx context.Context, req ReadPending) ([]Effect, error)
}

// CreateOwner is the request of [Store.CreateOwner].
type CreateOwner struct {
	Owner string
	Mode  Mode
	Fence uint64 // the initial fence; 0 is allowed

	// Tenant is optional. A new owner belongs to it, and another tenant's owner is refused: see [Store].
	Tenant countersign.Namespace `json:",omitzero"`
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// request is malformed.
func (r CreateOwner) Check() error {
	if err := CheckOwner(r.Owner); err != nil {
		return err
	}
	if !r.Mode.Valid() {
		return &countersign.MalformedError{Field: "mode", Reason: fmt.Sprintf("is %.40q, neither event_history nor snapshot", string(r.Mode))}
	}
	if err := checkTenant(r.Tenant); err != nil {
		return err
	}
	return valid.Integer("fence", r.Fence)
}

// LoadOwner is the request of [Store.LoadOwner]. If Parts is nil, it loads the complete
// image, whose size grows with the owner. &Parts{} loads only the head.
type LoadOwner struct {
	Owner string
	Parts *Parts

	// Tenant is optional. With it, another tenant's owner is refused: see [Store].
	Tenant countersign.Namespace `json:",omitzero"`

	// Unconfirmed, unless it is nil, lets the store return rows that its synchronous standby has not confirmed, and is
	// set if it does. A [Host] passes it before a commit, which confirms all earlier ones. An adapter may ignore it.
	Unconfirmed *atomic.Bool `json:"-"`
}

// Parts selects the parts of an image, so that you don't have to load a large owner
// completely. The head is always included.
type Parts struct {
	// Inbox has the ids of the inbox records to load, at most [MaxCommitItems]. Ids
	// without a record are ignored.
	Inbox []string

	// Receipts has the ids of the receipts to load, in the same way. The receipt that a
	// relay has recorded has the id of its effect.
	Receipts []string

	// State loads the history after the position StateAfter, at most HistoryLimit
	// records (0 means [DefaultPageLimit]; the maximum is [MaxPageLimit]). In Snapshot
	// mode it loads the snapshot if its position is greater than StateAfter.
	State        bool
	StateAfter   uint64
	HistoryLimit int

	// Pending loads the first pending effects, at most PendingLimit (0 means
	// [DefaultPageLimit]; the maximum is [MaxPageLimit]).
	Pending      bool
	PendingLimit int
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// request is malformed.
func (r LoadOwner) Check() error {
	if err := CheckOwner(r.Owner); err != nil {
		return err
	}
	if r.Parts == nil {
		return nil
	}
	for _, part := range []struct {
		field string
		ids   []string
	}{{"inbox id", r.Parts.Inbox}, {"receipt id", r.Parts.Receipts}} {
		if n := len(part.ids); n > MaxCommitItems {
			return &countersign.LimitError{Field: part.field + "s", Unit: "items", Limit: MaxCommitItems, Actual: int64(n)}
		}
		for _, id := range part.ids {
			if err := countersign.CheckIdentity(part.field, id); err != nil {
				return err
			}
		}
	}
	if err := valid.Integer("position", r.Parts.StateAfter); err != nil {
		return err
	}
	if err := checkPageLimit(r.Parts.HistoryLimit); err != nil {
		return err
	}
	return checkPageLimit(r.Parts.PendingLimit)
}

// Committed is the result of a commit: it was written now, or by an earlier request.
type Committed struct {
	// Through is the owner's position after the commit. For a duplicate, it is the
	// position after the first commit.
	Through uint64
	// Duplicate says that the inbox id was recorded before, with the same
	// fingerprint. This request wrote nothing.
	Duplicate bool
	// Settlement tells whether the transaction has committed. It is nil if the store
	// has committed it, and set if the request was part of the caller's transaction.
	Settlement *countersign.Settlement
}

// AckSafe reports whether you may acknowledge the message: it was committed, now or
// before, and the transaction that this result comes from has committed too. For the
// zero Committed it returns false.
func (c Committed) AckSafe() bool { return c.Through > 0 && c.Settlement.Settled() }

// AdvanceFence is the request of [Store.AdvanceFence].
type AdvanceFence struct {
	Owner string
	Fence uint64 // strictly greater than the current one

	// Next lets the store choose the fence, and Fence must be 0. It is the current one plus
	// one, or the store's time in microseconds if that is greater. So no fence is given
	// twice, even after a backup was restored.
	Next bool

	// Tenant is optional. With it, another tenant's owner is refused: see [Store].
	Tenant countersign.Namespace `json:",omitzero"`
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// request is malformed.
func (r AdvanceFence) Check() error {
	if err := CheckOwner(r.Owner); err != nil {
		return err
	}
	if r.Next && r.Fence != 0 {
		return &countersign.MalformedError{Field: "fence", Reason: "is given, and the store is to choose it"}
	}
	return valid.Integer("fence", r.Fence)
}

// RecordReceipt is the request of [Store.RecordReceipt].
type RecordReceipt struct {
	Owner   string
	Fence   uint64
	Receipt TerminalReceipt
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// request is malformed.
func (r RecordReceipt) Check() error {
	if err := CheckOwner(r.Owner); err != nil {
		return err
	}
	if err := valid.Integer("fence", r.Fence); err != nil {
		return err
	}
	return r.Receipt.check()
}

// ReceiptRecorded is the result of [Store.RecordReceipt].
type ReceiptRecorded struct {
	RecordedAt uint64 // the owner's position when the receipt was first recorded
	Fence      uint64 // the owner's fence at that time
	// Duplicate says that the receipt was recorded before, with the same content.
	// This request wrote nothing.
	Duplicate bool
	// Settlement tells whether the transaction has committed. It is nil if the store
	// has committed it, and set if the request was part of the caller's transaction.
	Settlement *countersign.Settlement
}

// ReadHistory is the request of [Store.ReadHistory].
type ReadHistory struct {
	Owner string
	After uint64 // records with a greater position
	Limit int    // 0 is [DefaultPageLimit]; at most [MaxPageLimit]
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// request is malformed.
func (r ReadHistory) Check() error {
	if err := CheckOwner(r.Owner); err != nil {
		return err
	}
	if err := valid.Integer("position", r.After); err != nil {
		return err
	}
	return checkPageLimit(r.Limit)
}

// ReadPending is the request of [Store.ReadPending]. AfterAccepted and AfterID together
// are the cursor: copy them from the last effect of the previous page. The zero cursor
// starts at the beginning.
type ReadPending struct {
	Owner         string
	AfterAccepted uint64
	AfterID       string
	Limit         int // 0 is [DefaultPageLimit]; at most [MaxPageLimit]
}

// Check returns a [*countersign.MalformedError] or a [*countersign.LimitError] if the
// request is malformed.
func (r ReadPending) Check() error {
	if err := CheckOwner(r.Owner); err != nil {
		return err
	}
	if err := valid.Integer("position", r.AfterAccepted); err != nil {
		return err
	}
	if r.AfterID != "" {
		if err := countersign.CheckIdentity("effect id", r.AfterID); err != nil {
			return err
		}
	}
	return checkPageLimit(r.Limit)
}

func checkPageLimit(limit int) error {
	switch {
	case limit < 0:
		return &countersign.MalformedError{Field: "limit", Reason: "is negative"}
	case limit > MaxPageLimit:
		return &countersign.LimitError{Field: "page", Unit: "items", Limit: MaxPageLimit, Actual: int64(limit)}
	}
	return nil
}
