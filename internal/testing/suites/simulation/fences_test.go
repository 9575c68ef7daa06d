package simulation

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine"
)

// A fencedStore checks that the engine accepts nothing from a host or a worker that was replaced.
type fencedStore struct {
	engine.Store
	world *world
}

func (s fencedStore) AdvanceFence(ctx context.Context, req durable.AdvanceFence) (durable.Head, error) {
	head, err := s.Store.AdvanceFence(ctx, req)
	s.world.mu.Lock()
	defer s.world.mu.Unlock()
	if err == nil {
		s.world.takeovers[req.Owner] = head
	}
	return head, err
}

func (s fencedStore) CommitOwner(ctx context.Context, c durable.Commit) (durable.Committed, error) {
	for _, state := range c.Latest {
		if string(state.Payload.Bytes) != fmt.Sprint(c.ExpectedPosition) {
			s.world.fail("a host has decided on a state of %s events, and %s has %d", state.Payload.Bytes, c.Owner, c.ExpectedPosition)
		}
	}
	res, err := s.Store.CommitOwner(ctx, c)
	s.world.mu.Lock()
	takeover := s.world.takeovers[c.Owner]
	s.world.mu.Unlock()
	if _, stale := errors.AsType[*durable.StaleFenceError](err); stale && s.world.fault == ignoresFence {
		unfenced := c
		unfenced.Fence = takeover.Fence
		res, err = s.Store.CommitOwner(ctx, unfenced)
	}
	if err == nil && !res.Duplicate && c.Fence < takeover.Fence && res.Through > takeover.Position {
		s.world.fail("%s got position %d from a host that was replaced at position %d", c.Owner, res.Through, takeover.Position)
	}
	return res, err
}

func (s fencedStore) CompleteOccurrence(ctx context.Context, req occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	res, err := s.Store.CompleteOccurrence(ctx, req)
	if lost, ok := errors.AsType[*occurrence.LeaseLostError](err); ok && s.world.fault == ignoresEpoch {
		res, err = s.Store.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: req.Scope, Lease: occurrence.Lease{ID: req.Lease.ID, Epoch: lost.Current}})
	}
	s.world.mu.Lock()
	job := s.world.jobs[req.Lease.ID]
	s.world.mu.Unlock()
	if err == nil && (job.State != occurrence.Completed || job.Epoch != req.Lease.Epoch) {
		s.world.fail("job %s was completed in epoch %d, and is %s", job.IdempotencyID, req.Lease.Epoch, describe(job))
	}
	return res, err
}
