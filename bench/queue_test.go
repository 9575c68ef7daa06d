package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	ours "github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/trigger"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/riverqueue/river"
	"github.com/riverqueue/river/riverdriver"
	"github.com/riverqueue/river/riverdriver/riverpgxv5"
	"github.com/riverqueue/river/riverdriver/riversqlite"
	"github.com/riverqueue/river/rivermigrate"
)

// A queue is one side: this library, or its peer.
type queue struct {
	record func(ctx context.Context, ids ...int) error
	// work handles work until ctx ends. It calls done when the outcomes of some are stored.
	work func(ctx context.Context, handle func(id int), done func(n int)) error
}

type job struct {
	ID int `json:"id"`
}

// Kind implements [river.JobArgs].
func (job) Kind() string { return "job" }

type jobWorker struct {
	river.WorkerDefaults[job]
	handle func(id int)
}

func (w *jobWorker) Work(_ context.Context, j *river.Job[job]) error {
	w.handle(j.Args.ID)
	return nil
}

func newRiver[T any](b *testing.B, driver riverdriver.Driver[T], schema string) queue {
	b.Helper()
	migrator, err := rivermigrate.New(driver, &rivermigrate.Config{Schema: schema, Logger: quiet})
	if err == nil {
		_, err = migrator.Migrate(b.Context(), rivermigrate.DirectionUp, nil)
	}
	if err != nil {
		b.Fatal(err)
	}
	inserter, err := river.NewClient(driver, &river.Config{Schema: schema, Logger: quiet})
	if err != nil {
		b.Fatal(err)
	}
	return queue{
		record: func(ctx context.Context, ids ...int) error {
			if len(ids) == 1 {
				_, err := inserter.Insert(ctx, job{ids[0]}, nil)
				return err
			}
			all := make([]river.InsertManyParams, len(ids))
			for i, id := range ids {
				all[i].Args = job{id}
			}
			_, err := inserter.InsertMany(ctx, all)
			return err
		},
		work: func(ctx context.Context, handle func(id int), done func(n int)) error {
			workers := river.NewWorkers()
			river.AddWorker(workers, &jobWorker{handle: handle})
			client, err := river.NewClient(driver, &river.Config{
				Schema: schema, Workers: workers, Logger: quiet,
				// The settings of the command "river bench". River's defaults are slower.
				FetchCooldown: 2 * time.Millisecond, FetchPollInterval: 20 * time.Millisecond,
				Queues: map[string]river.QueueConfig{river.QueueDefault: {MaxWorkers: 2_000}},
			})
			if err != nil {
				return err
			}
			completed, cancel := client.SubscribeConfig(&river.SubscribeConfig{ChanSize: 1_000_000, Kinds: []river.EventKind{river.EventKindJobCompleted}})
			defer cancel()
			if err := client.Start(ctx); err != nil {
				return err
			}
			for ctx.Err() == nil {
				select {
				case <-completed:
					done(1)
				case <-ctx.Done():
				}
			}
			return client.Stop(context.Background())
		},
	}
}

func newQueue(b *testing.B, db ours.Backend) queue {
	b.Helper()
	scope := countersign.Application("bench")
	_, err := db.RegisterTriggers(b.Context(), trigger.RegisterTriggers{EventStore: "bench", Triggers: []trigger.Trigger{{ID: "job", Schema: []byte(`true`)}}})
	if err == nil {
		_, err = db.ConfigureTrigger(b.Context(), occurrence.ConfigureTrigger{Scope: scope, Trigger: "job", LiveLeases: 10_000})
	}
	if err != nil {
		b.Fatal(err)
	}
	client := occurrence.NewClient(db, scope)
	return queue{
		record: func(ctx context.Context, ids ...int) error {
			all := make([]occurrence.Record, len(ids))
			for i, id := range ids {
				all[i] = occurrence.Record{Trigger: "job", IdempotencyID: fmt.Sprint(id), Payload: fmt.Appendf(nil, `{"id":%d}`, id)}
			}
			_, err := client.RecordAll(ctx, all...)
			return err
		},
		work: func(ctx context.Context, handle func(id int), done func(n int)) error {
			w := occurrence.NewWorker(counting{db, port.Pass(db), done}, scope, occurrence.WorkerOptions{Concurrency: occurrence.MaxClaims})
			occurrence.Handle(w, "job", func(_ context.Context, j job, _ occurrence.Claimed) error {
				handle(j.ID)
				return nil
			})
			_ = w.Run(ctx)
			return nil
		},
	}
}

// counting counts what is completed.
type counting struct {
	occurrence.Queue
	port.Carrier
	done func(n int)
}

func (c counting) CompleteOccurrence(ctx context.Context, r occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	s, err := c.Queue.CompleteOccurrence(ctx, r)
	c.done(1)
	return s, err
}

// ratioUnits name the peer on each kind of database.
var ratioUnits = map[string]string{"sqlite": "x-river", "postgres": "x-river", "mongo": "x-plain"}

// queues returns this library and its peer on databases of the same kind, with the same durability.
func queues(b *testing.B, kind string) (this, peer queue) {
	b.Helper()
	if kind == "mongo" {
		return mongoQueues(b)
	}
	if kind == "sqlite" {
		db, theirs := sqliteFiles(b)
		return newQueue(b, db), newRiver(b, riversqlite.New(theirs), "")
	}
	dsn := os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN")
	if dsn == "" {
		b.Skip("COUNTERSIGN_TEST_POSTGRES_DSN names no server")
	}
	pool, err := pgxpool.New(b.Context(), dsn+"&pool_max_conns=20")
	schema := fmt.Sprintf("bench_%x", rand.Uint64())
	if err == nil {
		_, err = pool.Exec(b.Context(), "CREATE SCHEMA "+schema+"_peer")
	}
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() {
		_, _ = pool.Exec(context.Background(), "DROP SCHEMA "+schema+" CASCADE; DROP SCHEMA "+schema+"_peer CASCADE")
		pool.Close()
	})
	db, err := postgres.Open(b.Context(), dsn, &postgres.Options{Schema: schema})
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { _ = db.Close() })
	return newQueue(b, db), newRiver(b, riverpgxv5.New(pool), schema+"_peer")
}

// BenchmarkRecord records work from 16 callers, one piece a call.
func BenchmarkRecord(b *testing.B) {
	for _, kind := range []string{"sqlite", "postgres", "mongo"} {
		b.Run(kind, func(b *testing.B) {
			this, peer := queues(b, kind)
			var n atomic.Int64
			one := func(q queue) func(int) error {
				return func(int) error { return q.record(context.Background(), int(n.Add(1))) }
			}
			compare(b, "records/s", ratioUnits[kind], one(this), one(peer))
		})
	}
}

// BenchmarkRecordMany records a thousand pieces of work a call.
func BenchmarkRecordMany(b *testing.B) {
	for _, kind := range []string{"sqlite", "postgres"} {
		b.Run(kind, func(b *testing.B) {
			this, peer := queues(b, kind)
			var n atomic.Int64
			many := func(q queue) func(int) error {
				return func(int) error {
					all := make([]int, 1000)
					for i := range all {
						all[i] = int(n.Add(1))
					}
					return q.record(context.Background(), all...)
				}
			}
			compare(b, "thousands/s", "x-river", many(this), many(peer))
		})
	}
}

// BenchmarkWork handles work that was recorded before. The handler does nothing.
func BenchmarkWork(b *testing.B) {
	for _, kind := range []string{"sqlite", "postgres", "mongo"} {
		b.Run(kind, func(b *testing.B) {
			this, peer := queues(b, kind)
			oursTime, theirsTime := workOff(b, this), workOff(b, peer)
			b.ReportMetric(float64(b.N)/oursTime.Seconds(), "handled/s")
			b.ReportMetric(float64(b.N)/theirsTime.Seconds(), "peer/s")
			b.ReportMetric(theirsTime.Seconds()/oursTime.Seconds(), ratioUnits[kind])
		})
	}
}

func workOff(b *testing.B, q queue) time.Duration {
	b.Helper()
	ids := make([]int, b.N)
	for i := range ids {
		ids[i] = i
	}
	for some := range slices.Chunk(ids, 1000) {
		if err := q.record(b.Context(), some...); err != nil {
			b.Fatal(err)
		}
	}
	var handled atomic.Int64
	ctx, cancel := context.WithCancel(b.Context())
	defer cancel()
	began := time.Now()
	var took time.Duration
	if err := q.work(ctx, func(int) {}, func(n int) {
		if handled.Add(int64(n)) == int64(b.N) {
			took = time.Since(began)
			cancel()
		}
	}); err != nil {
		b.Fatal(err)
	}
	return took
}

// BenchmarkStart records one piece of work after another, and measures how long it takes until its
// handler begins.
func BenchmarkStart(b *testing.B) {
	for _, kind := range []string{"sqlite", "postgres"} {
		b.Run(kind, func(b *testing.B) {
			this, peer := queues(b, kind)
			oursTime, theirsTime := startLatency(b, this), startLatency(b, peer)
			b.ReportMetric(float64(oursTime.Microseconds()), "µs-median")
			b.ReportMetric(float64(theirsTime.Microseconds()), "peer-µs-median")
			b.ReportMetric(theirsTime.Seconds()/oursTime.Seconds(), "x-river")
		})
	}
}

func startLatency(b *testing.B, q queue) time.Duration {
	b.Helper()
	ctx, cancel := context.WithCancel(b.Context())
	defer cancel()
	began := make(chan time.Time, 1)
	ended := make(chan error, 1)
	go func() { ended <- q.work(ctx, func(int) { began <- time.Now() }, func(int) {}) }()
	time.Sleep(scaled(time.Second)) // the worker is idle then
	all := make([]time.Duration, b.N)
	for i := range all {
		recorded := time.Now()
		if err := q.record(ctx, i); err != nil {
			b.Fatal(err)
		}
		all[i] = (<-began).Sub(recorded)
	}
	cancel()
	if err := <-ended; err != nil {
		b.Fatal(err)
	}
	slices.Sort(all)
	return all[len(all)/2]
}
