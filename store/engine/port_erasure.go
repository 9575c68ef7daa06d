package engine

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/engine/internal/jobs"
	"github.com/countersign/countersign/store/engine/internal/jobs/joberase"
	"github.com/countersign/countersign/store/engine/internal/outbox"
)

// This file implements [inspect.Eraser], which documents the methods.

func (o *operations) StopJobs(ctx context.Context, scope countersign.Scope, refs []inspect.JobRef, operator, reason string) error {
	return jobs.StopAll(ctx, o.queues, scope, refs, operator, reason)
}

func (o *operations) DeleteJobs(ctx context.Context, scope countersign.Scope, refs []inspect.JobRef) error {
	return jobs.DeleteAll(ctx, o.queues, scope, refs)
}

func (o *operations) RejectEffects(ctx context.Context, effects []inspect.EffectRef) (leased []inspect.EffectRef, err error) {
	return outbox.RejectAll(ctx, o.relays, effects)
}

func (o *operations) DeleteEffects(ctx context.Context, effects []inspect.EffectRef) error {
	return outbox.DeleteAll(ctx, o.relays, effects)
}

func (o *operations) EraseLimitKeys(ctx context.Context, req inspect.EraseLimitKeys) error {
	return joberase.EraseLimitKeys(ctx, o.db, req)
}
