package projection

import (
	"context"
	"slices"
	"sync"

	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/internal/feedheads"
)

const (
	minOwnersAhead = 4 // for fewer, the reads ahead would take as many round trips as they save
	maxOwnersAhead = 256
)

// A readAhead is the [pager] of [NewTx]. It applies nothing: it reads the records of many owners at once, and leaves
// each owner to a delivery, with a transaction of its own.
//
// Records never change, so they can't be out of date. A delivery reads its owner's head and checkpoint in its
// transaction all the same, and takes the records only if they are exactly those in between.
type readAhead struct {
	batches checkpoints.Store
	name    string

	mu                sync.Mutex
	current, previous map[string]*checkpoints.Backlog // by owner; the last deliveries of a read overlap the next read
}

func (*readAhead) maxOwners() int { return maxOwnersAhead }

// applyOwners implements [pager]. It ignores errors, since the deliveries then read, and blame the right owner.
func (r *readAhead) applyOwners(
	ctx context.Context, owners []string, heads feedheads.Heads, _ uint64, _ int,
) map[string]outcome {
	if len(owners) < minOwnersAhead {
		r.keep(nil)
		return nil
	}
	backlogs, err := r.batches.ReadBacklogs(ctx, checkpoints.ReadBacklogs{Projection: r.name, Owners: owners, Heads: heads})
	backlogs = slices.DeleteFunc(backlogs, func(b *checkpoints.Backlog) bool {
		return b.CountRecords() == 0 || b.CountRecords() > maxShortBacklog
	})
	if err == nil && r.batches.ReadRecords(ctx, backlogs, maxShortBacklog) == nil {
		r.keep(backlogs)
	}
	return nil
}

func (r *readAhead) keep(backlogs []*checkpoints.Backlog) {
	byOwner := make(map[string]*checkpoints.Backlog, len(backlogs))
	for _, b := range backlogs {
		byOwner[b.Head.Owner] = b
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.previous, r.current = r.current, byOwner
}

// take returns what was read of an owner, or nil. It does so only once, because the user's function can change records.
func (r *readAhead) take(owner string) *checkpoints.Backlog {
	r.mu.Lock()
	defer r.mu.Unlock()
	b := r.current[owner]
	if b == nil {
		b = r.previous[owner]
	}
	delete(r.current, owner)
	delete(r.previous, owner)
	return b
}

// stop implements [pager].
func (r *readAhead) stop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.previous, r.current = nil, nil
}
