package inspector

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/inspector/outcomes"
)

// CountOutcomes implements [inspect.Reader].
func (in *inspector) CountOutcomes(ctx context.Context, req inspect.CountOutcomes) (inspect.OutcomeReport, error) {
	if _, err := in.keysOf(ctx, nil); err != nil { // it reads all queues
		return inspect.OutcomeReport{}, err
	}
	return outcomes.Count(ctx, in.db, in.keys, req)
}

// FindFailureStreaks implements [inspect.Reader].
func (in *inspector) FindFailureStreaks(ctx context.Context, scopes []countersign.Scope, length int) ([]inspect.FailureStreak, error) {
	triggers, err := in.triggersOf(ctx, inspect.ListJobs{Scopes: scopes, Flows: true})
	if err != nil {
		return nil, err
	}
	return outcomes.FindStreaks(ctx, in.db, in.scopes, triggers, length)
}
