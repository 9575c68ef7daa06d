package server

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/registry"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/occurrence"
)

// claimGathering is how long new claims are gathered, so that workers that start together share a transaction.
const claimGathering = 250 * time.Millisecond

// A roster has the open Attend streams of a server. It keeps the store from deleting their rows as abandoned, and tells it what their
// workers claim.
type roster struct {
	workers registry.Workers
	log     *slog.Logger
	claimed chan struct{} // has a value if unstored has grown

	mu       sync.Mutex
	open     map[workerName]map[string]registry.Attendance // by id
	unstored map[workerName]bool                           // the workers whose duties have changed
}

func newRoster(workers registry.Workers, log *slog.Logger) *roster {
	return &roster{
		workers: workers, log: log, claimed: make(chan struct{}, 1),
		open: map[workerName]map[string]registry.Attendance{}, unstored: map[workerName]bool{},
	}
}

// rosterName returns the same name for both ways to write the default scope.
func rosterName(scope countersign.Scope, worker string) workerName {
	return workerName{scope: cmp.Or(scope, countersign.DefaultScope()), worker: worker}
}

// keepConfirming puts a stream on the roster. Call leave when it has ended.
func (s *Server) keepConfirming(a registry.Attendance) (leave func()) {
	r, leaveRoster := s.rosters.join(s, struct{}{}, func() *roster { return newRoster(s.db.workers, s.log) })
	name := rosterName(a.Scope, a.Worker)
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.open[name] == nil {
		r.open[name] = map[string]registry.Attendance{}
	}
	r.open[name][a.ID] = a
	return func() {
		r.mu.Lock()
		delete(r.open[name], a.ID)
		if len(r.open[name]) == 0 {
			delete(r.open, name)
		}
		r.mu.Unlock()
		leaveRoster()
	}
}

// noteClaim adds the triggers of a claim to the streams that its worker has at this server. It does not wait for the store.
func (s *Server) noteClaim(req occurrence.ClaimOccurrences) {
	r, isRunning := s.rosters.find(struct{}{})
	if !isRunning {
		return
	}
	name := rosterName(req.Scope, req.Worker)
	r.mu.Lock()
	defer r.mu.Unlock()
	for id, a := range r.open[name] {
		duty, isNew := registry.AddClaim(a.Duty, req.Scope, req.Triggers)
		if !isNew {
			continue
		}
		a.Duty = duty
		r.open[name][id] = a
		r.unstored[name] = true
		select {
		case r.claimed <- struct{}{}:
		default:
		}
	}
}

// run does not retry. A row outlasts many intervals, and each confirmation has the duties again.
func (r *roster) run(ctx context.Context) {
	for r.storeClaimsFor(ctx, registry.ConfirmInterval) {
		r.confirm(ctx, r.take(true))
	}
}

// storeClaimsFor stores the duties that change during a time. It returns false if ctx has ended.
func (r *roster) storeClaimsFor(ctx context.Context, d time.Duration) bool {
	over, stopTimer := timer.Start(d)
	defer stopTimer()
	for {
		select {
		case <-r.claimed:
			if sleep(ctx, claimGathering) {
				r.confirm(ctx, r.take(false))
			}
		case <-over:
			return true
		case <-ctx.Done():
			return false
		}
	}
}

// take returns the streams whose duties are not stored yet, or all of them.
func (r *roster) take(all bool) (streams []registry.Attendance) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for name, open := range r.open {
		if all || r.unstored[name] {
			streams = slices.AppendSeq(streams, maps.Values(open))
		}
	}
	clear(r.unstored)
	return streams
}

func (r *roster) confirm(ctx context.Context, streams []registry.Attendance) {
	if err := r.workers.Confirm(ctx, streams); err != nil && ctx.Err() == nil {
		r.log.WarnContext(ctx, "remote: the attending workers could not be confirmed", "error", err.Error())
	}
}
