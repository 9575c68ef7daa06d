package fleet

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
)

var (
	jobs        = newWorkload("jobs", onPostgres, jobPod(1, defineUnlimited))
	limitedJobs = newWorkload("limit", onPostgres, jobPod(1, defineLimited))
	perKeyJobs  = newWorkload("per-key", onPostgres, jobPod(1, definePerKey))
	manyKinds   = newWorkload("kinds", onPostgres, jobPod(20, defineLimited))
	mongoJobs   = newWorkload("mongo", onMongo, jobPod(1, defineUnlimited))
	mongoLimit  = newWorkload("mongo-limit", onMongo, jobPod(1, defineLimited))
	flows       = newWorkload("flows", onPostgres, flowPod)
	relays      = newWorkload("relays", onPostgres, relayPod)
)

// newWorkload returns a workload in which each pod has its own store.
func newWorkload(name string, create backend, newPod func(*fleet, store.Backend) pod) workload {
	return workload{name, func(f *fleet) func(dialer) pod {
		open := create(f.b)
		return func(d dialer) pod { return newPod(f, open(d)) }
	}}
}

func newService(f *fleet, db store.Backend, publisher relay.Publisher) *app.Service {
	return app.New(db, app.Options{
		Publisher: publisher,
		Keep:      24 * time.Hour,
		Logger:    f.logger,
		Worker:    occurrence.WorkerOptions{Concurrency: slotsPerPod},
		Relay:     relay.Options{Concurrency: slotsPerPod},
	})
}

func defineUnlimited(name string) *occurrence.Job[item] {
	return occurrence.Define[item](name, occurrence.JobOptions{})
}

// defineLimited returns a job kind whose limit is above the slots of the largest fleet.
func defineLimited(name string) *occurrence.Job[item] {
	return occurrence.Define[item](name, occurrence.JobOptions{Concurrency: 2_000})
}

// definePerKey returns a job kind with a limit for each of 100 keys, which is never full.
func definePerKey(name string) *occurrence.Job[item] {
	limit := occurrence.NewLimit("customer", occurrence.LimitOptions{Concurrency: 1_000, PerKey: true})
	kind := occurrence.Define[item](name, occurrence.JobOptions{Limits: []*occurrence.Limit{limit}})
	return kind.WithLimitKey(func(it item) string { return fmt.Sprint(it.Number % 100) })
}

func (f *fleet) handleJob(_ context.Context, it item, _ occurrence.Claimed) error {
	return f.handle(it)
}

// jobPod spreads the items over a number of job kinds.
func jobPod(count int, define func(name string) *occurrence.Job[item]) func(*fleet, store.Backend) pod {
	return func(f *fleet, db store.Backend) pod {
		service := newService(f, db, nil)
		kinds := make([]*occurrence.Job[item], count)
		for i := range kinds {
			kinds[i] = define(fmt.Sprint("job-", i))
			kinds[i].Handle(service.Worker, f.handleJob)
		}
		return pod{run: service.Run, enqueue: concurrently(func(ctx context.Context, it item) error {
			_, err := kinds[it.Number%count].Record(ctx, db, it, nil)
			return err
		})}
	}
}

// flowPod runs flows of one step.
func flowPod(f *fleet, db store.Backend) pod {
	service := newService(f, db, nil)
	kind := flow.Define[item, int]("flow", flow.Options{})
	kind.Handle(service.Worker, func(run *flow.Run, it item) (int, error) {
		return flow.Step(run, "work", func(context.Context, string) (int, error) { return it.Number, f.handle(it) })
	})
	return pod{run: service.Run, enqueue: concurrently(func(ctx context.Context, it item) error {
		_, err := kind.Start(ctx, db, it, nil)
		return err
	})}
}

// relayPod publishes outbox messages of one kind, without keys.
func relayPod(f *fleet, db store.Backend) pod {
	service := newService(f, db, relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		var it item
		if err := json.Unmarshal(p.Effect.Payload.Bytes, &it); err != nil {
			return relay.Never(err)
		}
		return f.handle(it)
	}))
	return pod{run: service.Run, enqueue: func(ctx context.Context, items ...item) error {
		var messages []relay.Message
		for _, it := range items {
			payload, err := json.Marshal(it)
			if err != nil {
				return err
			}
			messages = append(messages, relay.Message{Kind: "item", Payload: payload})
		}
		return relay.Send(ctx, db, messages...)
	}}
}
