package engine

import (
	"context"

	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/labels"
)

// This file implements [inspect.Labels], which documents the methods.

func (o *operations) ListLabelled(ctx context.Context, l datasubject.Label) ([]inspect.Labelled, error) {
	return labels.List(ctx, o.db, l)
}

func (o *operations) EraseLabelled(ctx context.Context, r inspect.Labelled, operator, reason string) (hadData bool, err error) {
	return labels.Erase(ctx, jobs.HandleOf(o.queues), r, operator, reason)
}

func (o *operations) CountUnlabelled(ctx context.Context) (map[inspect.Unlabelled]int, error) {
	return labels.CountUnlabelled(ctx, o.db)
}
