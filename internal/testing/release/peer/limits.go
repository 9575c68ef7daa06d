package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/occurrence"
)

// The backlogs whose limits both versions define in their code. Each limit has [Slots] slots.
const (
	KindLimited  Backlog = "kind-limited"  // by the kind's Concurrency, in each queue
	NamedLimited Backlog = "named-limited" // by a named limit, over all queues
	KeyLimited   Backlog = "key-limited"   // by a named limit for each key, over all queues
)

// Slots is how many jobs a limit lets run at the same time.
const Slots = 3

// A backlog whose name begins with RoomyPrefix has a Concurrency of RoomySlots, and [Compete] asks for RoomyClaim of these. So one claim
// stays well below the limit, and two exceed it.
const (
	RoomyPrefix = "roomy-"
	RoomySlots  = 16
	RoomyClaim  = 10
)

// Postponement is the delay of [Postpone] and [Throttle].
const Postponement = time.Minute

// The verbs for those backlogs. Each returns the jobs that it has got.
const (
	Compete  Verb = "backlog-compete"  // leases up to Slots jobs; its argument is how long the claim waits, such as "0s"
	RunAll   Verb = "backlog-run"      // runs a worker until no job can begin
	Postpone Verb = "backlog-postpone" // likewise, but its handler returns NotYet
	Throttle Verb = "backlog-throttle" // likewise, but its handler pauses the named limit
)

func (b Backlog) isRoomy() bool { return strings.HasPrefix(string(b), RoomyPrefix) }

// limits returns the kind's concurrency and its named limits.
func (b Backlog) limits() (int, []occurrence.LimitDefinition) {
	if b == KindLimited {
		return Slots, nil
	}
	if b.isRoomy() {
		return RoomySlots, nil
	}
	options := occurrence.LimitOptions{Concurrency: Slots, PerKey: b == KeyLimited}
	return occurrence.MaxClaims, []occurrence.LimitDefinition{{Name: "provider", LimitOptions: options}}
}

func (w Worker) compete(ctx context.Context, b Backlog, wait string) (_ []string, err error) {
	concurrency, named := b.limits()
	request := b.Claim(w.Name)
	request.Max = Slots
	if b.isRoomy() {
		request.Max = RoomyClaim
	}
	request.Definitions[string(b)] = occurrence.Definition{LiveLeases: concurrency}
	request.Limits = map[string][]occurrence.LimitDefinition{string(b): named}
	if request.Wait, err = time.ParseDuration(wait); err != nil {
		return nil, err
	}
	jobs, err := w.DB.ClaimOccurrences(ctx, request)
	return IDsOf(jobs), err
}

func (w Worker) runLimited(ctx context.Context, verb Verb, b Backlog) (ids []string, err error) {
	concurrency, named := b.limits()
	options := occurrence.JobOptions{Concurrency: concurrency}
	for _, limit := range named {
		options.Limits = append(options.Limits, occurrence.NewLimit(limit.Name, limit.LimitOptions))
	}
	var outcome error
	switch verb {
	case Postpone:
		outcome = occurrence.NotYet(Postponement, errors.New("not ready"))
	case Throttle:
		outcome = options.Limits[0].Throttled(Postponement, errors.New("too many requests"))
	}
	var mu sync.Mutex
	worker := occurrence.NewWorker(w.DB, b.Scope(), occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler)})
	occurrence.Define[string](string(b), options).Handle(worker, func(_ context.Context, id string, _ occurrence.Claimed) error {
		mu.Lock()
		defer mu.Unlock()
		ids = append(ids, id)
		return outcome
	})
	_, err = worker.RunDue(ctx)
	return ids, err
}
