package peer

// This file is also compiled inside releases, so it uses only what those have.

import (
	"context"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// A Backlog is an event store with one trigger, which has the same name. A job's payload is its id, and an id "a/b" is
// in the namespace "a".
type Backlog string

// A backlog has a Concurrency of BacklogSlots, and [Worker.Compete] asks for BacklogClaim of these. So one claim stays
// well below the limit, and two exceed it.
const (
	BacklogSlots = 16
	BacklogClaim = 10
)

// Scope returns that of all its queues.
func (b Backlog) Scope() countersign.Scope { return countersign.Scope{EventStore: string(b)} }

// QueueOf returns the queue of a job.
func (b Backlog) QueueOf(id string) countersign.Scope {
	return countersign.Namespace{EventStore: string(b), Name: namespaceOf(id).Name}.Scope()
}

// IDsOf returns the ids of a backlog's jobs.
func IDsOf(jobs []occurrence.Claimed) (ids []string) {
	for _, job := range jobs {
		ids = append(ids, strings.Trim(string(job.Payload), `"`))
	}
	return ids
}

// Compete leases jobs of a backlog, and returns their ids. The claim waits for at most wait.
func (w Worker) Compete(ctx context.Context, b Backlog, wait time.Duration) ([]string, error) {
	jobs, err := w.DB.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{
		Scope: b.Scope(), Worker: w.Name, Max: BacklogClaim, Lease: occurrence.MaxLease, Wait: wait,
		Definitions: map[string]occurrence.Definition{string(b): {LiveLeases: BacklogSlots}},
		Limits:      map[string][]occurrence.LimitDefinition{string(b): nil},
	})
	return IDsOf(jobs), err
}
