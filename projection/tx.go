package projection

import (
	"context"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
	"github.com/countersign/countersign/internal/port"
)

// A txStep is one transaction of [NewTx], which applies the next records of an owner. A backend can run it again.
type txStep struct {
	name  string
	owner string
	fence uint64
	ahead *checkpoints.Backlog // what a [readAhead] has of the owner, or nil; only the first run uses it

	isDeferred bool // the last run has left its checkpoint to the commit
	hasMore    bool // the last run has not reached the owner's head
}

func (s *txStep) run(ctx context.Context, tx Tx, apply func(records []durable.Record) error) error {
	ahead := s.ahead
	s.ahead, s.hasMore = nil, false
	if err := s.checkDeferredFence(ctx, tx); err != nil {
		return err
	}
	fenced := fencedStore{tx, s.fence}
	read := checkpoints.ReadBacklogs{Projection: s.name, Owners: []string{s.owner}, Earlier: ahead}
	progress, err := readOwner(ctx, tx, read)
	switch {
	case err != nil:
		return err
	case progress.Head.Erased:
		return forget(ctx, fenced, s.name, progress.Progress, erasedVersionOfTx, func() error { return apply(nil) })
	case progress.Head.Mode != durable.EventHistory:
		return pass(ctx, fenced, s.name, progress.Progress)
	}
	records, err := progress.next(ctx, tx, progress.Checkpoint.Through)
	if len(records) == 0 || err != nil {
		return err
	}
	next := proof.Checkpoint{Through: records[len(records)-1].Position}
	s.hasMore = next.Through < progress.Head.Position // a later commit lists the owner in the feed again
	if err := apply(records); err != nil {
		return err
	}
	if engine, ok := port.OfBackend(tx).(checkpoints.Port); ok && progress.backlog != nil {
		s.isDeferred, err = engine.DeferCheckpoint(ctx, s.name, s.fence, progress.backlog, next)
		if s.isDeferred || err != nil {
			return err
		}
	}
	return fenced.SaveCheckpoint(ctx, SaveCheckpoint{Projection: s.name, Owner: s.owner, From: progress.Checkpoint.Through, Checkpoint: next})
}

// checkDeferredFence keeps a runner from applying its records again, if its last run has failed on its fence.
func (s *txStep) checkDeferredFence(ctx context.Context, tx Tx) error {
	observers, ok := tx.(eventlog.Observers)
	if !s.isDeferred || !ok {
		return nil
	}
	state, err := observers.ReadObserver(ctx, Key(s.name))
	if err == nil && state.Fence != s.fence {
		return &eventlog.StaleObserverError{Observer: state.Key, Fence: s.fence, Current: state.Fence}
	}
	return err
}
