package recipe

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"log/slog"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

// A Process is one start of the program that contains the snippet.
type Process struct {
	countersign.Clock
	DB      *Store
	Native  store.Backend // the store behind DB, such as a *postgres.Store
	SQL     *sql.DB       // nil on MongoDB
	Service *app.Service  // is never started: the harness runs the due jobs of its Worker
	Books   *Books

	// Deploy can set these.
	Publish func(relay.Publication)     // receives each outbox message, twice
	CatchUp func(context.Context) error // of an observer or a projection
	State   any                         // what the messages need of their process, such as a host with its cache

	// Receive is Publish for a program that handles its own outbox messages, such as an owner's timers. After an error,
	// the message is published again.
	Receive func(context.Context, relay.Publication) error
}

func (r *run) newProcess(deploy func(*Process) error) (*Process, error) {
	p := r.database.open()
	p.Clock = r.database
	p.Books = r.books
	worker := occurrence.WorkerOptions{AfterRestore: r.isAfterRestore}
	worker.Middleware = append(worker.Middleware, r.repeatJobs)
	p.Service = app.New(p.Native, app.Options{Scope: r.Scope, Worker: worker, Logger: slog.New(slog.DiscardHandler)})
	if deploy == nil {
		return p, nil
	}
	err := deploy(p)
	if r.lacksPublisher {
		p.Publish = nil
		p.Receive = nil
	}
	return p, err
}

// repeatJobs drops the first success of each job, so the job runs again unless its handler has committed its end.
// A flow always commits its own end. Its steps are repeated when [Failures] kills the process.
func (r *run) repeatJobs(next occurrence.Handler) occurrence.Handler {
	return func(ctx context.Context, job occurrence.Claimed) error {
		if err := next(ctx, job); err != nil || jobstep.IsFlow(job.Trigger) {
			return err
		}
		if _, wasSeen := r.seenJobs.LoadOrStore(job.ID, true); !wasSeen {
			return errors.New("the harness delivers each job twice")
		}
		return nil
	}
}

// work does all that is due. An error means that more can be due after a pause.
func (p *Process) work(ctx context.Context, f *fault) error {
	if err := p.runJobs(ctx, f); err != nil {
		return err
	}
	if p.CatchUp != nil {
		err := p.CatchUp(ctx)
		if _, isHeld := errors.AsType[*eventlog.ObserverHeldError](err); err != nil && !isHeld {
			return err
		}
	}
	if p.Publish != nil || p.Receive != nil {
		return p.drainOutbox(ctx)
	}
	return nil
}

func (p *Process) runJobs(ctx context.Context, f *fault) error {
	kinds := jobstep.WorkerOf(p.Service.Worker).Triggers
	if len(kinds) == 0 {
		return nil
	}
	if f.sparesFlows && slices.ContainsFunc(kinds, jobstep.IsFlow) {
		f.isSuspended.Store(true)
		defer f.isSuspended.Store(false)
	}
	handled, err := p.Service.Worker.RunDue(ctx)
	if err != nil {
		return err
	}
	if len(handled.Failed) > 0 {
		return fmt.Errorf("%s has failed: %s", handled.Failed[0].Trigger, handled.Failed[0].LastError)
	}
	if len(handled.Postponed) > 0 {
		return fmt.Errorf("%s waits for %s", handled.Postponed[0].Trigger, handled.Postponed[0].WaitsFor)
	}
	return nil
}

// drainOutbox does a relay's work until the outbox is empty. A real relay can only run in the background.
func (p *Process) drainOutbox(ctx context.Context) error {
	for {
		claimed, err := p.DB.ClaimEffects(ctx, relay.ClaimEffects{Relay: fmt.Sprintf("%p", p), Owners: 1})
		if err != nil || len(claimed) == 0 {
			return err
		}
		settle := relay.SettleEffects{Lease: claimed[0].Lease}
		for _, publication := range claimed[0].Publications {
			if err := p.publishTwice(ctx, publication); err != nil {
				return err
			}
			result := relay.Result{EffectID: publication.Effect.ID, Outcome: durable.Applied}
			settle.Results = append(settle.Results, result)
		}
		if _, err := p.DB.SettleEffects(ctx, settle); err != nil {
			return err
		}
	}
}

func (p *Process) publishTwice(ctx context.Context, publication relay.Publication) error {
	for range 2 {
		if p.Publish != nil {
			p.Publish(publication)
		}
		if p.Receive != nil {
			if err := p.Receive(ctx, publication); err != nil {
				return err
			}
		}
	}
	return nil
}
