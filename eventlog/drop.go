package eventlog

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// An ObserverDropper removes observers that your program no longer runs. Otherwise they fall behind, and raise alerts for ever. Every
// backend implements it.
type ObserverDropper interface {
	// DropObserver deletes an observer's cursor, its partitions, and the list of the events that it has skipped. It leaves the events
	// and your own rows.
	//
	// While a runner holds the lease, nothing is deleted, and the error is an [*ObserverHeldError]. A runner without the lease, such
	// as one that waits to take over, ends: see [Observer.Run]. A later call of Run or CatchUp creates the observer anew and
	// delivers all events again, so remove it from your program first.
	//
	// If the observer does not exist, the error is an [*UnknownObserverError]. After an [*UnknownOutcomeError], that means that the first
	// request has dropped it. The observer of a projection is a [*countersign.MalformedError]: call DropProjection instead.
	DropObserver(ctx context.Context, req DropObserver) error
}

// DropObserver is the request of [ObserverDropper.DropObserver].
type DropObserver struct {
	Key ObserverKey

	Operator, Reason string // optional: who requests it, and why. With an Operator, the store records it
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a [*countersign.LimitError].
func (r DropObserver) Check() error {
	if err := r.Key.Check(); err != nil {
		return err
	}
	if err := valid.Text("operator", r.Operator, countersign.MaxIdentityBytes); err != nil {
		return err
	}
	return valid.Text("reason", r.Reason, MaxErrorBytes)
}
