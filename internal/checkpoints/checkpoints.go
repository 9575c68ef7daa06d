// Package checkpoints declares the private operations with which a projection follows many owners at once. Start with
// [Port]. The engine implements it in its package projections, and docs/core/projections.md describes pages to users.
package checkpoints

import (
	"context"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/feedheads"
	"github.com/countersign/countersign/internal/reserved"
)

// MaxUnpagedBytes is the size of the entries above which the store splits a checkpoint over several rows.
const MaxUnpagedBytes = 16 << 10

// A Backlog is what a projection has not applied of one owner.
type Backlog struct {
	Head        durable.Head // only Owner, Mode, Position and Erased are sure to be set
	Checkpoint  proof.Checkpoint
	Records     []durable.Record // those after the checkpoint that were read so far; never beyond the head
	OwnerKey    int64            // the engine's key of the owner's rows
	ObserverKey int64            // that of the projection's observer, or 0 if it was not read
	IsNew       bool             // the projection is known to have no checkpoint of the owner
	FeedTail    uint64           // [feedheads.Heads].Tail if the head is from the feed, or else 0
}

// ChangeTo returns the change that replaces the backlog's checkpoint.
func (b *Backlog) ChangeTo(next proof.Checkpoint) Change {
	return Change{
		Owner: b.Head.Owner, From: b.Checkpoint.Through, WasErased: b.Head.Erased,
		IsNew: b.IsNew, FeedTail: b.FeedTail, Checkpoint: next,
	}
}

// CountRecords returns the number of records between the checkpoint and the head.
func (b *Backlog) CountRecords() uint64 {
	if b.Head.Erased || b.Head.Mode != durable.EventHistory || b.Checkpoint.Through >= b.Head.Position {
		return 0
	}
	return b.Head.Position - b.Checkpoint.Through
}

// A Change replaces the checkpoint of one owner.
type Change struct {
	Owner      string
	From       uint64 // Through of the checkpoint that was read
	WasErased  bool   // as the head said that was read with it
	Checkpoint proof.Checkpoint

	// IsNew lets the store insert the checkpoint without a look-up. If there is one after all, the transaction fails on
	// its key, and a backend may run it again. Clear IsNew for that run, so that it ends with a conflict.
	IsNew bool

	FeedTail uint64 // as in [Backlog]
}

// ReadBacklogs is the request of [Store.ReadBacklogs].
type ReadBacklogs struct {
	Projection  string
	Owners      []string
	Heads       feedheads.Heads // the store reads the owners unless all are here
	WithEntries bool

	// Earlier is nil, or what an earlier call has returned for the only owner, with its records. The result has these
	// records if they are still all that the checkpoint lacks.
	Earlier *Backlog
}

// Store reads and saves the progress of many owners.
type Store interface {
	// ReadBacklogs returns the backlogs in the order of owners. It can leave out unusual owners, such as those whose
	// checkpoint is split, and the entries of the checkpoints unless WithEntries is set. The backlogs have no records,
	// except that a call for one owner can bring all records that this owner's checkpoint lacks.
	ReadBacklogs(ctx context.Context, req ReadBacklogs) ([]*Backlog, error)

	// ReadRecords gives each backlog its next records, up to limit. The backlogs must lack records and have none yet.
	// The read ends at one or two times [durable.MaxPageBytes], so any of several backlogs can get fewer, or none.
	ReadRecords(ctx context.Context, backlogs []*Backlog, limit int) error

	// SaveCheckpoints saves checkpoints of at most [MaxUnpagedBytes]. It fails if the fence is not the projection's
	// current one, or if a checkpoint was saved or an owner erased since it was read.
	SaveCheckpoints(ctx context.Context, projection string, fence uint64, changes []Change) error
}

// Port is implemented by the engine's ports of stores and transactions.
type Port interface {
	// Checkpoints returns a store whose number of round trips does not grow with the number of owners.
	Checkpoints() Store

	// DeferCheckpoint leaves the save of a checkpoint without entries to the commit of the port's transaction, which
	// has read the backlog. If the fence or the checkpoint has changed by then, the transaction runs again. It returns
	// false if it has done nothing.
	DeferCheckpoint(ctx context.Context, projection string, fence uint64, read *Backlog, next proof.Checkpoint) (bool, error)

	// ReadUnlistedOwners returns the owners whose latest commit has no number in the feed yet.
	ReadUnlistedOwners(ctx context.Context) ([]string, error)
}

// ObserverPrefix begins the names of the observers of the feed that projections use.
const ObserverPrefix = "projection/"

// Feed returns the sequence that tells which owners have changed.
func Feed() eventlog.Sequence {
	owners := countersign.Namespace{EventStore: reserved.FeedStore, Name: "owners"}
	return eventlog.Sequence{Namespace: owners, Name: eventlog.DefaultSequence}
}

// IsProjection reports whether an observer is that of a projection.
func IsProjection(key eventlog.ObserverKey) bool {
	return key.Sequence.Named() == Feed() && strings.HasPrefix(key.Name, ObserverPrefix)
}
