package inspect

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
)

// An OriginReader is a [Reader] that finds records by their cause and their tenant.
type OriginReader interface {
	// FindSent returns the effects that have a stored cause. No index leads to them. So the first call reads the pending effects and
	// the newest published ones, and all calls of the reader share these rows.
	FindSent(ctx context.Context, req FindSent) (Sent, error)

	// FindGeneratedIDs returns the ids of those of these jobs to which the application has given no id.
	FindGeneratedIDs(ctx context.Context, jobs []occurrence.ReadOccurrence) (map[string]bool, error)

	// ListQueues returns all queues, whatever a wrapper shows.
	ListQueues(ctx context.Context) ([]countersign.Scope, error)
}

// FindSent is the request of [OriginReader.FindSent].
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

// Sent is the result of [OriginReader.FindSent].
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

// ReachEffects is [port.Reach] for the store that has the outbox of db.
func ReachEffects(ctx context.Context, db relay.Operations) (Port, error) {
	return reach(ctx, db, port.ListEffects, func(ctx context.Context) error {
		_, err := db.ListEffects(ctx, relay.ListEffects{Owner: relay.OwnerOfKey("")}) // no message has this owner
		return err
	})
}
