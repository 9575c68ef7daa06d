package fleet

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/rivermigrate"
)

// A shorter cooldown between fetches refills slots and starts jobs sooner, and the default one needs fewer statements.
var (
	tunedRiver   = riverWorkload("river", 20*time.Millisecond)
	defaultRiver = riverWorkload("river-default", river.FetchCooldownDefault)
)

// Kind implements [river.JobArgs].
func (item) Kind() string { return "item" }

func riverWorkload(name string, cooldown time.Duration) workload {
	return workload{name, func(f *fleet) func(dialer) pod {
		database := newPostgres(f.b)
		migrator, err := rivermigrate.New(riverpgxv5.New(newPool(f.b, database, direct)), &rivermigrate.Config{Logger: f.logger})
		must(f.b, err)
		_, err = migrator.Migrate(f.b.Context(), rivermigrate.DirectionUp, nil)
		must(f.b, err)
		return func(d dialer) pod { return riverPod(f, newPool(f.b, database, d), cooldown) }
	}}
}

func riverPod(f *fleet, pool *pgxpool.Pool, cooldown time.Duration) pod {
	workers := river.NewWorkers()
	river.AddWorker(workers, river.WorkFunc(func(_ context.Context, job *river.Job[item]) error { return f.handle(job.Args) }))
	client, err := river.NewClient(riverpgxv5.New(pool), &river.Config{
		Logger:        f.logger,
		Workers:       workers,
		Queues:        map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: slotsPerPod}},
		FetchCooldown: cooldown,
	})
	must(f.b, err)
	return pod{
		enqueue: func(ctx context.Context, items ...item) error {
			var params []river.InsertManyParams
			for _, it := range items {
				params = append(params, river.InsertManyParams{Args: it})
			}
			_, err := client.InsertMany(ctx, params)
			return err
		},
		run: func(ctx context.Context) error {
			if err := client.Start(context.WithoutCancel(ctx)); err != nil {
				return err
			}
			<-ctx.Done()
			return client.Stop(context.WithoutCancel(ctx))
		},
	}
}
