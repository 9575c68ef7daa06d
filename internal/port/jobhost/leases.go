package jobhost

import (
	"context"
	"errors"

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

// Attach returns the cause of a claim's unknown outcome with the leases in it. So they also reach a worker whose wrapper has replaced
// the context, and with it the link. The request can't have them, because programs compare whole requests: see port.Flag.
func (l Leases) Attach(cause error) error { return &causeWithLeases{cause, l} }

// AttachedLeases returns what [Leases.Attach] has put into an error.
func AttachedLeases(err error) (_ Leases, ok bool) {
	cause, ok := errors.AsType[*causeWithLeases](err)
	if !ok {
		return Leases{}, false
	}
	return cause.leases, true
}

type causeWithLeases struct {
	error
	leases Leases
}

func (e *causeWithLeases) Unwrap() error { return e.error }
