package app

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

const (
	// smallestPool is how many connections a process should have, unless it runs fewer handlers than that.
	smallestPool = 10

	// The store is checked at the start, and again after pauses that double. A new service has stored nothing at its start, and its
	// developer should see the warning soon after the first request.
	firstCheckPause   = 5 * time.Second
	longestCheckPause = 10 * time.Minute
	checkIdleShare    = 20 // a pause is at least this many times as long as the check before it

	// After the start, work is reported only when it has waited for a while, because another service may be about to take it.
	neglectedAge = 10 * time.Second
	// In the role Web, all work is for other processes, so only its age shows that there are none.
	neglectedAgeOnWeb = time.Minute
)

// The warnings. Each names its remedy.
const (
	warnNoRetention = "app: no retention is set, so the database grows for ever: " +
		"set Options.Keep to a time that is longer than any retry, such as 30 days, or to app.Forever"
	warnSmallPool = "app: the connection pool is too small, so handlers will wait for each other: " +
		"add pool_max_conns=20 to the connection string, or set MaxConns of your pool"
	warnNoPublisher = "app: outbox messages are waiting, and this service has no publisher: " +
		"set Options.Publisher, unless another service publishes them"
	warnKindLeftOut = "app: outbox messages are waiting, and this service has no publisher for their kind: " +
		"add it to Options.Relay.Kinds, unless another service publishes them"
	warnNoHandler = "app: jobs or flows are stored, and this service has no handler for their kind: " +
		"call Handle of that kind with Service.Worker before Run, unless another service handles them"
	warnOtherQueue = "app: jobs or flows are stored in a queue that this service does not work on: " +
		"set Options.Scope to that queue or to its whole event store, unless another service handles them"
	warnNoWorker = "app: work is waiting, and this process has the role web: " +
		"run a process with the role worker or both, with its handlers and its publisher"
)

// warnOfOptions makes the checks that need no read.
func (s *Service) warnOfOptions(ctx context.Context) {
	if s.options.Role.doesWork() && !s.options.hasRetention() {
		s.warnings().WarnContext(ctx, warnNoRetention)
	}
	if engine := port.Of(s.db); engine != nil {
		connections := engine.Connections()
		if connections > 0 && connections < s.wantedConnections() {
			s.warnings().WarnContext(ctx, warnSmallPool, "connections", connections)
		}
	}
}

// wantedConnections returns how many connections the handlers need so that they seldom wait. It can't be known how many requests
// and messages come at the same time, so only a process with nothing but a small worker needs fewer than smallestPool.
func (s *Service) wantedConnections() int {
	role := s.options.Role
	hasAPI := role.servesAPI() && slices.ContainsFunc(s.servers, func(srv server) bool { return !srv.isAdmin })
	hasConsumers := role.doesWork() && len(s.functions) > 0
	jobs := s.options.Worker.Concurrency
	if jobs == 0 {
		jobs = occurrence.DefaultConcurrency
	}
	if hasAPI || hasConsumers || jobs >= smallestPool {
		return smallestPool
	}
	return jobs + 1 // and one for claims
}

// A finding is stored work that nobody seems to do.
type finding struct {
	warning string
	kind    string // of the jobs or the outbox messages
}

// keepChecking looks for findings until ctx ends. It logs each when it first appears, and again only if it was gone meanwhile.
func (s *Service) keepChecking(ctx context.Context) error {
	var known map[finding]bool // nil until the store has answered
	for pause := firstCheckPause; ; pause = min(2*pause, longestCheckPause) {
		began := time.Now()
		overview, err := ops.ReadOverview(ctx, s.db)
		if err == nil { // the other parts report a store that does not answer
			known = s.warnOfPlaces(ctx, overview, known)
		}
		if err := runner.Sleep(ctx, max(pause, checkIdleShare*time.Since(began))); err != nil {
			return err
		}
	}
}

// warnOfPlaces logs the findings that are not known, and returns all present ones.
func (s *Service) warnOfPlaces(ctx context.Context, overview ops.Overview, known map[finding]bool) map[finding]bool {
	isFirstCheck := known == nil
	present := map[finding]bool{}
	for _, place := range overview.Places {
		found, isFound := s.examine(place, place.Age(overview.Now))
		if !isFound || present[found] {
			continue
		}
		if known[found] {
			present[found] = true
			continue
		}
		if !isFirstCheck && place.Age(overview.Now) < neglectedAge {
			continue
		}
		present[found] = true
		if place.Kind == ops.RelayPlace {
			s.warnings().WarnContext(ctx, found.warning, "kind", found.kind)
		} else {
			s.warnings().WarnContext(ctx, found.warning, "trigger", found.kind, "event_store", place.Scope.EventStore, "namespace", place.Scope.Namespace)
		}
	}
	return present
}

// examine says whether a place has work that this service leaves to nobody.
func (s *Service) examine(place ops.Place, age time.Duration) (_ finding, isFound bool) {
	kind, hasWork := unclaimedWork(place)
	if !hasWork {
		return finding{}, false
	}
	worker := jobstep.WorkerOf(s.Worker)
	isOutbox := place.Kind == ops.RelayPlace
	warning := ""
	switch {
	case !s.options.Role.doesWork():
		// A pause, a rate limit and a failing publisher each leave a note, and are no sign of a missing worker.
		hasOtherCause := place.Kind != ops.SchedulePlace && place.Note != ""
		if age >= neglectedAgeOnWeb && !hasOtherCause {
			warning = warnNoWorker
		}
	case isOutbox && s.options.Publisher == nil:
		warning = warnNoPublisher
	case isOutbox && !s.publishes(kind):
		warning = warnKindLeftOut
	case isOutbox:
	case !slices.Contains(worker.Triggers, kind):
		warning = warnNoHandler
	case !covers(worker.Scope, place.Scope):
		warning = warnOtherQueue
	}
	return finding{warning: warning, kind: kind}, warning != ""
}

// unclaimedWork returns the kind of the jobs or the outbox messages at a place, and whether some are left while none is running.
func unclaimedWork(place ops.Place) (kind string, hasWork bool) {
	switch place.Kind {
	case ops.TriggerPlace:
		return place.Name, place.Waiting+place.Later+place.Held > 0 && place.Running == 0
	case ops.RelayPlace:
		return place.Name, place.Waiting+place.Later > 0
	case ops.SchedulePlace:
		_, names, err := place.Subject.Parse() // of its trigger, whose name comes last
		if err == nil && len(names) > 0 {
			return names[len(names)-1], true
		}
	}
	return "", false
}

// covers reports whether a worker's scope has a queue.
func covers(scope, queue countersign.Scope) bool {
	return scope == queue || scope == countersign.Scope{EventStore: queue.EventStore}
}
