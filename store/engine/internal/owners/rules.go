package owners

import (
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// The decisions in this file are pure functions of rows, a request and the store's time.

// A lifecycle says whether an owner is open, closed or erased, and by whom.
type lifecycle struct {
	owner   schema.OwnerRow
	closing durable.Closing // zero while it is open
}

// decideClose closes an open owner. The first closing stays.
func decideClose(l lifecycle, req durable.EndOwner, now time.Time) (next lifecycle, writes bool) {
	if l.owner.Closed != 0 {
		return l, false
	}
	l.owner.Closed = schema.OwnerClosed
	l.closing = durable.Closing{Operator: req.Operator, Reason: req.Reason, At: now}
	return l, true
}

// decideErase marks a closed owner as erased, and keeps the digest of its records. The first erasure stays.
func decideErase(l lifecycle, req durable.EndOwner, digest durable.Digest, now time.Time) (next lifecycle, writes bool) {
	if l.owner.Closed == schema.OwnerErased {
		return l, false
	}
	l.owner.Closed = schema.OwnerErased
	l.owner.Moved = 1 // so that projections see it
	l.closing.ErasedBy = req.Operator
	l.closing.EraseReason = req.Reason
	l.closing.ErasedAt = now
	l.closing.Digest = digest
	return l, true
}
