package jobhost

import (
	"context"

	"github.com/countersign/countersign"
)

// A Lease is one claim of a job that was not settled. Its time may be over.
type Lease struct {
	Scope  countersign.Scope // the job's queue
	ID     string
	Epoch  uint64
	Worker string
	Number uint64
}

// Leases reads what a store has leased to the worker of a claim, in the scope of that claim.
type Leases struct {
	Worker string // as the store has got the name
	Find   func(ctx context.Context) ([]Lease, error)
}

// OfferLeases is called by a store for each claim, before that can lease anything.
func (l *Link) OfferLeases(leases Leases) {
	if l == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.leases = leases
}

// Leases returns what the store has offered last. It is zero if the store has ignored the link.
func (l *Link) Leases() Leases {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.leases
}
