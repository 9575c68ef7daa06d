package peer

// This file is also compiled inside the newest release, so it uses only what that has.

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
)

// The verbs for jobs with steps, debounced jobs and outbox messages.
const (
	Order    Verb = "order"    // records a job with the steps "reserve", "charge" and "ship"
	Run      Verb = "run"      // runs the orders and debounced jobs that are due. The step that an id names fails. It returns what was done
	Debounce Verb = "debounce" // records a job for each id, which replaces the waiting one of the id's namespace
	Send     Verb = "send"     // an outbox message for each id, whose key is the id's namespace
)

var (
	flowQueue  = countersign.Application("flows")
	orderJob   = occurrence.Define[string]("order", occurrence.JobOptions{Attempts: 100, Backoff: func(int) time.Duration { return time.Second }})
	reindexJob = occurrence.Define[string]("reindex", occurrence.JobOptions{})
)

func (w Worker) doFlows(ctx context.Context, verb Verb, ids []string) (done []string, err error) {
	if verb == Run {
		return w.run(ctx, strings.Join(ids, ""))
	}
	for _, id := range ids {
		switch key := namespaceOf(id).Name; verb {
		case Order:
			_, err = orderJob.Record(ctx, w.DB, id, &occurrence.RecordOptions{Scope: flowQueue, ID: id})
		case Debounce:
			_, err = reindexJob.Record(ctx, w.DB, id, &occurrence.RecordOptions{Scope: flowQueue, UniqueKey: key, Replace: true})
		case Send:
			err = relay.Send(ctx, w.DB, relay.Message{Kind: EventStore, Key: key, ID: id, Payload: []byte(id)})
		default:
			err = w.moveJob(ctx, verb, id)
		}
		if err != nil {
			return nil, err
		}
	}
	return ids, nil
}

// run returns an entry such as "charge a" for each effect. A failing charge has its effect, and neither its answer nor a look-up tells.
func (w Worker) run(ctx context.Context, failing string) (done []string, err error) {
	errFailing := errors.New("timeout")
	worker := occurrence.NewWorker(w.DB, flowQueue, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	reindexJob.Handle(worker, func(_ context.Context, id string, _ occurrence.Claimed) error {
		done = append(done, "reindex "+id)
		return nil
	})
	orderJob.Handle(worker, func(ctx context.Context, id string, job occurrence.Claimed) error {
		step := func(name string) error {
			_, err := occurrence.Step(ctx, w.DB, job, name, func(context.Context, string) (bool, error) {
				if name == failing {
					return false, errFailing
				}
				done = append(done, name+" "+id)
				return true, nil
			})
			return err
		}
		var ofBank error
		if failing == "charge" {
			ofBank = errFailing
		}
		charge := func(context.Context, string) (bool, error) {
			done = append(done, "charge "+id)
			return true, ofBank
		}
		findCharge := func(context.Context, string) (result, found bool, err error) { return true, ofBank == nil, ofBank }
		if err := step("reserve"); err != nil {
			return err
		}
		if _, err := ack.Call(ctx, w.DB, job, "charge", charge, findCharge); err != nil {
			return err
		}
		return step("ship")
	})
	_, err = worker.RunDue(ctx)
	return done, err
}
