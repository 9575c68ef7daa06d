package jobs

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/inspector/counts"
)

// ListQueues implements [occurrence.Operations].
func (q *Queues) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	if err := q.check(ctx, nil); err != nil {
		return nil, err
	}
	port.Offer(ctx, port.ListQueues, q.port)
	return counts.ListQueues(ctx, q.db, surveyOf(ctx, q))
}

// ReadQueue implements [occurrence.Operations].
func (q *Queues) ReadQueue(ctx context.Context, scope countersign.Scope) ([]occurrence.TriggerStatus, error) {
	scope = queueOf(scope)
	if err := q.check(ctx, scope.Check()); err != nil {
		return nil, err
	}
	return counts.ReadQueue(ctx, q.db, surveyOf(ctx, q), scope)
}

// surveyOf returns nil outside of a survey.
func surveyOf(ctx context.Context, q *Queues) *counts.Survey {
	return port.SurveyState[counts.Survey](ctx, q.port)
}
