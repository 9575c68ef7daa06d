package engine

import (
	"context"
	"slices"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/inspector/sizes"
	"github.com/countersign/countersign/store/engine/internal/prune"
)

var (
	_ inspect.StorageReader = (*storePort)(nil)
	_ inspect.ForEverNoter  = (*storePort)(nil)
)

// prunedRecords has the names that operators see for the kinds of passes.
var prunedRecords = map[prune.Kind]inspect.RecordKind{
	prune.KindAnswers:  inspect.AnswerRecords,
	prune.KindInbox:    inspect.InboxRecords,
	prune.KindEffects:  inspect.OutboxRecords,
	prune.KindJobs:     inspect.JobRecords,
	prune.KindJobIDs:   inspect.JobIDRecords,
	prune.KindEvidence: inspect.EvidenceRecords,
}

// ReadPruning implements [inspect.StorageReader].
func (p *storePort) ReadPruning(ctx context.Context) ([]inspect.Pruning, error) {
	passes, err := prune.ReadProgress(ctx, p.db)
	if err != nil {
		return nil, err
	}
	var all []inspect.Pruning
	for _, pass := range passes {
		if kind, isShown := prunedRecords[pass.Kind]; isShown {
			all = append(all, inspect.Pruning{
				Kind: kind, Mode: pass.Mode, Keep: pass.Keep, Interval: pass.Interval,
				Ended: pass.Ended, Due: pass.Due, ConfirmedAt: pass.ConfirmedAt,
			})
		}
	}
	return all, nil
}

// NoteForEver implements [inspect.ForEverNoter].
func (p *storePort) NoteForEver(ctx context.Context, kinds ...inspect.RecordKind) error {
	var kept []prune.Kind
	for kind, shown := range prunedRecords {
		if slices.Contains(kinds, shown) {
			kept = append(kept, kind)
		}
	}
	return prune.NoteForEver(ctx, p.store.base.forInTx, kept) // the faults of a test are meant for the commits of the user's code
}

// ReadSizes implements [inspect.StorageReader].
func (p *storePort) ReadSizes(ctx context.Context) ([]inspect.Size, error) {
	return sizes.Read(ctx, p.db, p.store.base.sizer)
}

// FindOldSnapshot implements [inspect.StorageReader].
func (p *storePort) FindOldSnapshot(ctx context.Context) (*inspect.OldSnapshot, error) {
	finder := p.store.base.snapshotFinder
	if finder == nil {
		return nil, nil
	}
	return finder.FindOldSnapshot(ctx)
}
