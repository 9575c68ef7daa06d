package projection

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
)

// A run is one call of Run or CatchUp. It ends if the projection is dropped: to go on would apply
// every record a second time. The store refuses a drop during a lease, but a runner can also be alive
// without one, while it is paused, cut off, or waits to take over.
type run struct {
	stop    context.CancelFunc
	exists  bool          // a claim has shown that the projection exists
	dropped error         // of a later claim that has not found it
	fence   atomic.Uint64 // of the latest claim; handlers read it concurrently
}

type runKey struct{}

// runOf returns the run that a context of the observer belongs to.
func runOf(ctx context.Context) *run { return ctx.Value(runKey{}).(*run) }

// untilDropped calls observe with the context of a new run.
func untilDropped(ctx context.Context, observe func(context.Context) error) error {
	if ctx == nil {
		return &countersign.MalformedError{Field: "context", Reason: "is nil"}
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	r := &run{stop: stop}
	err := observe(context.WithValue(ctx, runKey{}, r))
	if r.dropped != nil {
		return r.dropped
	}
	return err
}

// runLog is the store as the projection's observer sees it. Only a run's first claim can create the observer.
type runLog struct{ eventlog.ObserverLog }

// ClaimObserver implements [eventlog.Observers].
func (l runLog) ClaimObserver(ctx context.Context, req eventlog.ClaimObserver) (eventlog.ObserverState, error) {
	r := runOf(ctx)
	req.MustExist = r.exists
	state, err := l.ObserverLog.ClaimObserver(ctx, req)
	_, hasOtherRunner := errors.AsType[*eventlog.ObserverHeldError](err)
	_, isDropped := errors.AsType[*eventlog.UnknownObserverError](err)
	switch {
	case err == nil:
		r.exists = true
		r.fence.Store(state.Fence)
	case hasOtherRunner:
		r.exists = true
	case isDropped:
		r.dropped = err
		r.stop()
	}
	return state, err
}

// fencedStore saves checkpoints only while its fence is the projection's current one.
type fencedStore struct {
	Store
	fence uint64
}

// SaveCheckpoint implements [Store].
func (s fencedStore) SaveCheckpoint(ctx context.Context, req SaveCheckpoint) error {
	req.Fence = s.fence
	return s.Store.SaveCheckpoint(ctx, req)
}
