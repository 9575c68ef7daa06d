package server

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/occurrence"
	pb "github.com/countersign/countersign/remote/internal/gen/countersignv1"
	"github.com/countersign/countersign/remote/internal/wire"
)

// maxListedLeases are ten full claims.
const maxListedLeases = 10 * occurrence.MaxClaims

// lastCommit is the time for a claim's transaction that has read its worker's row just before the stop. If it commits
// within this time, its jobs are among the listed leases, and the worker gives them back.
const lastCommit = 200 * time.Millisecond

var errClaimGivenUp = errors.New("the worker has asked for its leases, so it waits for this claim no more")

// listLeases lets a worker find the jobs of a claim whose response it has not got. A proxy can keep that claim open, so it is ended
// first. Otherwise it would take the jobs that the worker is about to release.
func (c *call) listLeases(ctx context.Context, m *pb.ListLeasesRequest) (*pb.ListLeasesResponse, error) {
	name := workerName{scope: wire.DecodeScope(m.GetScope()), worker: m.GetWorker()}
	if err := c.admit(name.scope, occurrence.ExpireWorker{Scope: name.scope, Worker: name.worker}); err != nil {
		return nil, err
	}
	if process := m.GetStoppedProcess(); process != "" {
		if err := c.stopClaims(ctx, name, process); err != nil {
			return nil, err
		}
	}
	c.streams.claims.end(ctx, name)
	leases, err := c.db.workers.FindLeases(ctx, name.scope, name.worker)
	if err != nil {
		return nil, err
	}
	res := &pb.ListLeasesResponse{}
	for _, l := range leases[:min(len(leases), maxListedLeases)] {
		token := wire.EncodeLease(l.Scope, occurrence.Lease{ID: l.ID, Epoch: l.Epoch, Worker: l.Worker, Number: l.Number})
		res.Jobs = append(res.Jobs, &pb.Leased{Lease: token, Id: l.ID, Epoch: l.Epoch})
	}
	return res, nil
}

// stopClaims keeps the attended claims of a process from taking jobs, on whichever server they wait.
func (c *call) stopClaims(ctx context.Context, name workerName, process string) error {
	stop := registry.Attendance{Scope: name.scope, Worker: name.worker, Process: process}
	if err := c.db.workers.StopClaims(ctx, stop); err != nil {
		return err
	}
	sleep(ctx, lastCommit)
	return nil
}

type workerName struct {
	scope  countersign.Scope
	worker string
}

// waitingClaims has the claims that wait at this server.
type waitingClaims struct {
	mu   sync.Mutex
	open map[workerName]map[*waitingClaim]bool
}

type waitingClaim struct {
	end  context.CancelCauseFunc
	done chan struct{} // closed when it can lease nothing any more
}

// join returns a context that [waitingClaims.end] can end. Call leave when the store has answered.
func (w *waitingClaims) join(ctx context.Context, name workerName) (joined context.Context, leave func()) {
	joined, end := context.WithCancelCause(ctx)
	own := &waitingClaim{end: end, done: make(chan struct{})}
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.open == nil {
		w.open = map[workerName]map[*waitingClaim]bool{}
	}
	if w.open[name] == nil {
		w.open[name] = map[*waitingClaim]bool{}
	}
	w.open[name][own] = true
	return joined, func() {
		end(nil)
		close(own.done)
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.open[name], own)
		if len(w.open[name]) == 0 {
			delete(w.open, name)
		}
	}
}

// end ends the claims of a worker, and waits for them as long as ctx lasts.
func (w *waitingClaims) end(ctx context.Context, name workerName) {
	w.mu.Lock()
	claims := slices.Collect(maps.Keys(w.open[name]))
	w.mu.Unlock()
	for _, claim := range claims {
		claim.end(errClaimGivenUp)
	}
	for _, claim := range claims {
		select {
		case <-claim.done:
		case <-ctx.Done():
		}
	}
}
