package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"errors"
	"log/slog"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
)

// The verbs that move the job with each id by one step. It is in AttemptQueue, where no other job may be due.
const (
	Claim      Verb = "claim"
	Complete   Verb = "complete"   // under its current lease, whoever holds that
	Quarantine Verb = "quarantine" // likewise
	Retry      Verb = "retry"      // also a held flow
	FailStep   Verb = "fail-step"  // runs ShipFlow, which is then held
)

// The verbs that end the job of an Order with each id, and take its steps away.
const (
	EraseOrder Verb = "erase-order"
	PruneOrder Verb = "prune-order"
)

// The place of the jobs above, and a flow whose only step fails.
var (
	AttemptQueue = countersign.Application("attempts")
	ShipFlow     = flow.Define[string, string]("ship", flow.Options{Attempts: 1})
)

func (w Worker) moveJob(ctx context.Context, verb Verb, id string) (err error) {
	order := occurrence.CancelOccurrence{Scope: flowQueue, ID: occurrence.ID(flowQueue, orderJob.Trigger(), id), Operator: w.Name, Reason: "asked"}
	switch verb {
	case Claim:
		_, err = w.DB.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: AttemptQueue, Worker: w.Name, Lease: occurrence.MaxLease})
	case Complete, Quarantine:
		err = w.endAttempt(ctx, verb, id)
	case Retry:
		_, err = w.DB.RetryQuarantined(ctx, occurrence.RetryQuarantined{Scope: AttemptQueue, ID: id, Operator: w.Name})
	case FailStep:
		err = w.failStep(ctx)
	case EraseOrder:
		_, err = w.DB.(occurrence.Eraser).EraseOccurrence(ctx, occurrence.EraseOccurrence(order))
	case PruneOrder:
		_, err = w.DB.CancelOccurrence(ctx, order)
		if err == nil {
			_, err = w.DB.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: flowQueue, State: occurrence.Cancelled})
		}
	case StartFamily, EndFamily, PruneFamilies:
		err = w.moveFamily(ctx, verb, id)
	case ConfigureSeller, DeploySeller:
		err = w.limitSeller(ctx, verb, id)
	default:
		err = errors.ErrUnsupported
	}
	return err
}

func (w Worker) endAttempt(ctx context.Context, verb Verb, id string) error {
	job, err := w.DB.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: AttemptQueue, ID: id})
	if err != nil {
		return err
	}
	lease := occurrence.Lease{ID: id, Epoch: job.Epoch}
	if verb == Complete {
		_, err = w.DB.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: AttemptQueue, Lease: lease})
	} else {
		_, err = w.DB.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: AttemptQueue, Lease: lease, Never: true})
	}
	return err
}

func (w Worker) failStep(ctx context.Context) error {
	worker := occurrence.NewWorker(w.DB, AttemptQueue, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	ShipFlow.Handle(worker, func(f *flow.Run, _ string) (string, error) {
		return flow.Step(f, "label", func(context.Context, string) (string, error) { return "", errors.New("the carrier is away") })
	})
	_, err := worker.RunDue(ctx)
	return err
}
