package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"strconv"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

// The verbs about the job kind in SellerQueue. Each id is a concurrency.
const (
	ConfigureSeller Verb = "configure-seller"
	DeploySeller    Verb = "deploy-seller" // runs a job with this concurrency in its options
)

// SellerQueue is the queue of a tenant that has one job kind.
var SellerQueue = countersign.Namespace{EventStore: "sellers", Name: "acme"}.Scope()

func (w Worker) limitSeller(ctx context.Context, verb Verb, id string) error {
	concurrency, err := strconv.Atoi(id)
	if err != nil {
		return err
	}
	webhook := occurrence.Define[int]("webhook", occurrence.JobOptions{Concurrency: concurrency})
	if verb == ConfigureSeller {
		_, err := w.DB.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Scope: SellerQueue, Trigger: webhook.Trigger(), LiveLeases: concurrency})
		return err
	}
	if _, err := webhook.Record(ctx, w.DB, 0, &occurrence.RecordOptions{Scope: SellerQueue}); err != nil {
		return err
	}
	worker := occurrence.NewWorker(w.DB, SellerQueue, occurrence.WorkerOptions{})
	webhook.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
	_, err = worker.RunDue(ctx)
	return err
}
