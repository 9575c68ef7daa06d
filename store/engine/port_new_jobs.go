package engine

import (
	"context"

	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/ledger"
)

// This file implements [inspect.NewJobs], which documents the methods.

func (o *operations) CountNewJobs(ctx context.Context) (inspect.NewJobCounts, error) {
	return ledger.CountNewJobs(ctx, o.db)
}

func (o *operations) ListNewJobs(ctx context.Context, req inspect.ListNewJobs) (rows []inspect.NewJob, next string, err error) {
	return ledger.ListNewJobs(ctx, o.db, req)
}

func (o *operations) ReadNewJobs(ctx context.Context, keys []string) (map[string]inspect.NewJob, error) {
	return ledger.ReadNewJobs(ctx, o.db, keys)
}

func (o *operations) DeleteNewJobs(ctx context.Context, keys []string) error {
	return ledger.DeleteNewJobs(ctx, o.ledger, keys)
}

func (o *operations) ReplayNewJob(ctx context.Context, key string, by deadletter.Operator) (found bool, err error) {
	replay, err := ledger.BeginReplay(ctx, o.ledger, key, by)
	if err != nil || replay == nil {
		return false, err
	}
	return jobs.RecordRefusedRow(ctx, o.queues, replay)
}
