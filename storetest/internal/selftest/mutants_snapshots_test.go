package selftest

import (
	"context"
	"slices"

	"github.com/countersign/countersign/occurrence"
)

const (
	showsClaimable           = "queues/snapshot_shows_what_can_be_claimed"
	showsClaimableAmongLarge = "queues/snapshot_of_large_jobs_shows_what_can_be_claimed"
)

var snapshotMutants = []mutant{
	{"observes only the first pages of the lists", showsClaimable + " " + showsClaimableAmongLarge, observesLists(occurrence.InProgress, occurrence.Waiting)},
	{"observes the waiting jobs in place of the running ones", showsClaimable, observesLists(occurrence.Waiting, occurrence.InProgress)},
}

// observesLists returns a fault that fills a snapshot with the first jobs of some states.
func observesLists(states ...occurrence.State) fault {
	return instead(func(ctx context.Context, b *broken, req occurrence.ObserveOccurrences, next func(occurrence.ObserveOccurrences) (any, error)) (any, error) {
		result, err := next(req)
		snapshot, _ := result.(occurrence.Snapshot)
		if err != nil || req.Limit == 0 {
			return snapshot, err
		}
		listed := map[occurrence.State][]occurrence.Occurrence{}
		room := req.Limit
		for _, state := range states {
			page, err := b.Backend.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: req.Scope, State: state, Limit: req.Limit})
			if err != nil {
				return snapshot, err
			}
			listed[state] = page.Occurrences[:min(room, len(page.Occurrences))]
			room -= len(listed[state])
		}
		snapshot.Occurrences = slices.Concat(listed[occurrence.InProgress], listed[occurrence.Waiting])
		return snapshot, nil
	})
}
