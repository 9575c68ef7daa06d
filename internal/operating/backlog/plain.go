package backlog

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
)

// Plain is the part of the plain [inspect.Reader] that needs only a [Store]. It asks an adapter queue by queue.
type Plain struct{ Store Store }

type scheduleLister interface {
	ListSchedules(ctx context.Context, scope countersign.Scope) ([]occurrence.ScheduleStatus, error)
}

// Now implements [inspect.Reader]. An adapter does not tell its time, so this is that of the process.
func (Plain) Now(context.Context) (time.Time, error) { return time.Now(), nil }

// ListQueues implements [inspect.Reader].
func (p Plain) ListQueues(ctx context.Context) ([]countersign.Scope, error) {
	return p.Store.ListQueues(ctx)
}

// Backlog implements [inspect.Reader].
func (p Plain) Backlog(ctx context.Context, req inspect.ReadBacklog) (b inspect.Backlog, _ error) {
	if req.Effects {
		effects, err := inspect.Within(ctx, req.Timeout, p.Store.ReadBacklog)
		if err != nil {
			return inspect.Backlog{}, err
		}
		for _, kind := range effects {
			b.Effects = append(b.Effects, inspect.EffectBacklog{Backlog: kind})
		}
	}
	if req.Observers {
		observers, err := inspect.Within(ctx, req.Timeout, p.Store.ListObservers)
		if err != nil {
			return inspect.Backlog{}, err
		}
		for _, o := range observers {
			detail := inspect.ObserverDetail{HasRunner: o.Holder != ""}
			b.Observers = append(b.Observers, inspect.ObserverBacklog{ObserverStatus: o, Detail: detail})
		}
	}
	for _, scope := range req.Scopes {
		queue, err := inspect.Within(ctx, req.Timeout, func(ctx context.Context) (inspect.QueueBacklog, error) {
			return p.readQueue(ctx, scope, req)
		})
		if err != nil {
			return inspect.Backlog{}, err
		}
		b.Queues = append(b.Queues, queue)
	}
	return b, nil
}

func (p Plain) readQueue(ctx context.Context, scope countersign.Scope, req inspect.ReadBacklog) (queue inspect.QueueBacklog, err error) {
	queue.Scope = scope
	if req.Triggers {
		triggers, err := p.Store.ReadQueue(ctx, scope)
		if err != nil {
			return queue, err
		}
		for _, t := range triggers {
			queue.Triggers = append(queue.Triggers, inspect.TriggerBacklog{TriggerStatus: t})
		}
	}
	if lister, hasSchedules := p.Store.(scheduleLister); hasSchedules && req.Schedules {
		queue.Schedules, err = lister.ListSchedules(ctx, scope)
	}
	return queue, err
}
