package storetest

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// Many cases about jobs use [occurrence.Operations] only to set something up, or to look at the result. This file has what they
// do instead on a backend without that interface.

// setUp sends a request that prepares a case. If the backend lacks its method, setUp reaches the same state in another way, or
// leaves the request out if only the requests of its own interface depend on it.
func (s *session) setUp(req any) {
	s.Helper()
	if s.met.offers(req) {
		s.send(accepted, req)
		return
	}
	switch r := req.(type) {
	case occurrence.ConfigureTrigger:
		s.model.ask(r)
		s.db.limits.set(r)
	case occurrence.ExpireWorker:
		s.db.clock.pass(occurrence.MaxLease)
	}
}

// triggerLimits stand in for ConfigureTrigger. Each claim brings them as its definitions, as those of a worker do. The zero value
// has none. It is safe for concurrent use.
type triggerLimits struct {
	mu      sync.Mutex
	byScope map[countersign.Scope]map[string]occurrence.Definition
}

// set changes the limits as the request would. It can't pause a trigger.
func (l *triggerLimits) set(req occurrence.ConfigureTrigger) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byScope == nil {
		l.byScope = map[countersign.Scope]map[string]occurrence.Definition{}
	}
	if l.byScope[req.Scope] == nil {
		l.byScope[req.Scope] = map[string]occurrence.Definition{}
	}
	d := l.byScope[req.Scope][req.Trigger]
	d.AttemptLimit = cmp.Or(req.AttemptLimit, d.AttemptLimit)
	d.LiveLeases = cmp.Or(req.LiveLeases, d.LiveLeases, 1) // a definition has another default than a trigger
	d.RateLimit = cmp.Or(req.RateLimit, d.RateLimit)
	if req.NoRateLimit {
		d.RateLimit = occurrence.RateLimit{}
	}
	l.byScope[req.Scope][req.Trigger] = d
}

// addTo returns the claim with the limits of its queues, unless it has definitions of its own.
func (l *triggerLimits) addTo(claim occurrence.ClaimOccurrences) occurrence.ClaimOccurrences {
	if claim.Definitions != nil {
		return claim
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for scope, definitions := range l.byScope {
		if claim.Scope == scope || claim.Scope == (countersign.Scope{EventStore: scope.EventStore}) {
			claim.Definitions = maps.Clone(definitions)
		}
	}
	return claim
}

// A limitedQueue adds the limits to each claim.
type limitedQueue struct {
	occurrence.Queue
	limits *triggerLimits
}

func (q limitedQueue) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	return q.Queue.ClaimOccurrences(ctx, q.limits.addTo(req))
}

// listJobs returns the jobs of a queue in the order in which they were recorded, without their numbers. If the backend can't list
// them, it looks only for the candidates, which are ids.
func (s *session) listJobs(scope countersign.Scope, candidates ...string) (all []occurrence.Occurrence, err error) {
	defer func() { inRecordingOrder(all) }()
	if !s.met[needQueueOperations] {
		return s.readJobs(scope, candidates)
	}
	for req := (occurrence.ListOccurrences{Scope: scope, Limit: occurrence.MaxPageLimit}); ; {
		page, err := s.store.ListOccurrences(s.Context(), req)
		if err != nil {
			return nil, err
		}
		all = append(all, page.Occurrences...)
		if req.After = page.Next; req.After == "" {
			return all, nil
		}
	}
}

// readJobs returns those of the jobs that exist, each once.
func (s *session) readJobs(scope countersign.Scope, ids []string) (all []occurrence.Occurrence, err error) {
	for _, id := range appendNew(nil, ids...) {
		job, err := s.store.ReadOccurrence(s.Context(), occurrence.ReadOccurrence{Scope: scope, ID: id})
		switch {
		case err == nil:
			all = append(all, job)
		case !is[*occurrence.UnknownOccurrenceError](err):
			return nil, fmt.Errorf("read job %s: %w", id, err)
		}
	}
	return all, nil
}

// jobIDs returns the ids of a trigger's jobs.
func jobIDs(scope countersign.Scope, trigger string, idempotencyIDs ...string) []string {
	ids := make([]string, len(idempotencyIDs))
	for i, id := range idempotencyIDs {
		ids[i] = occurrence.ID(scope, trigger, id)
	}
	return ids
}
