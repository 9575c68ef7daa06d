package inspect

import (
	"time"

	"github.com/countersign/countersign"
)

// FindSent is the request of [Reader.FindSent].
type FindSent struct {
	Cause countersign.Subject
	Limit int // of the effects that are returned

	// IsThorough raises the number of rows that are looked at. Only that of the reader's first request counts.
	IsThorough bool

	// If the outbox has more rows than were looked at, these say where else to look: among the effects of one owner, and among those
	// of the owners that were created at some times. Whatever is found there must have the cause, too.
	Owner string
	Times []time.Time
}

// Sent is the result of [Reader.FindSent].
type Sent struct {
	// Effects has the parked ones first, then the pending ones, then those that were not applied, and then the rest. Each group is in
	// the order of the commits.
	Effects []SentEffect
	HasMore bool // than the limit
	Work    int  // how many rows it has read

	// These say which effects were not all looked at.
	MissesPending, MissesPublished bool

	// LastUnknown is the latest commit of an effect that was looked at and has no origin. It is zero if all have one.
	LastUnknown time.Time
}

// A SentEffect is an effect that was found by its cause.
type SentEffect struct {
	Owner, ID, Kind, Tenant string
	IsApplied               bool
}

// Subject returns the effect's subject.
func (e SentEffect) Subject() countersign.Subject {
	return countersign.NewSubject(countersign.EffectSubject, e.Owner, e.ID)
}
