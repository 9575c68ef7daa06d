package projection

import (
	"context"
	"fmt"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/checkpoints"
)

// recordsAtOnce is how many records are read and applied together.
const recordsAtOnce = 500

// An ownerProgress is what a delivery has read about its owner.
type ownerProgress struct {
	Progress
	backlog *checkpoints.Backlog // nil unless the engine has read it; it has all records after the checkpoint, or none
}

// readOwner is [Store.ReadProgress] for the only owner of a request, except that the engine can bring its records
// along. An adapter gets the public calls. A request with entries skips those of a split checkpoint.
func readOwner(ctx context.Context, s Store, req checkpoints.ReadBacklogs) (ownerProgress, error) {
	if batches := batchesOf(s); batches != nil {
		backlogs, err := batches.ReadBacklogs(ctx, req)
		if err != nil {
			return ownerProgress{}, err
		}
		if len(backlogs) == 1 { // else the owner is unusual
			b := backlogs[0]
			return ownerProgress{Progress{Head: b.Head, Checkpoint: b.Checkpoint}, b}, nil
		}
	}
	progress, err := s.ReadProgress(ctx, ReadProgress{Projection: req.Projection, Owner: req.Owners[0], SkipPages: req.WithEntries})
	return ownerProgress{Progress: progress}, err
}

// next returns the owner's records after a position.
func (p ownerProgress) next(ctx context.Context, s durable.Store, after uint64) ([]durable.Record, error) {
	if p.backlog != nil && p.backlog.Records != nil && after == p.Checkpoint.Through {
		return p.backlog.Records, nil
	}
	return next(ctx, s, p.Head, after)
}

// next returns the records of an owner after a position.
func next(ctx context.Context, s durable.Store, head durable.Head, after uint64) ([]durable.Record, error) {
	if after >= head.Position {
		return nil, nil
	}
	records, err := s.ReadHistory(ctx, durable.ReadHistory{Owner: head.Owner, After: after, Limit: recordsAtOnce})
	if err == nil && len(records) == 0 {
		err = missingRecordsError(head, after)
	}
	return records, err
}

func missingRecordsError(head durable.Head, after uint64) error {
	detail := fmt.Sprintf("no record after %d, the owner is at position %d", after, head.Position)
	return &durable.CorruptImageError{Owner: head.Owner, Reason: durable.HistoryNotContiguous, Detail: detail}
}
