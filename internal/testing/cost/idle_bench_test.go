package cost_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// These benchmarks count the bytes that idle pods receive from a server. With -short, they have a fiftieth of the
// records.

// A traffic is a dialer that counts the bytes that its connections receive.
type traffic struct{ received atomic.Int64 }

func (t *traffic) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	conn, err := (&net.Dialer{}).DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	return trafficConn{conn, t}, nil
}

type trafficConn struct {
	net.Conn
	traffic *traffic
}

func (c trafficConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.traffic.received.Add(int64(n))
	return n, err
}

// An openPod opens a store with connections of its own, which end with the benchmark.
type openPod func(counted *traffic) engine.Store

// newIdleDatabase returns a new database with n records. Its clock is the server's.
func newIdleDatabase(b *testing.B, backend string, add addRecords, n int) openPod {
	open := newIdlePostgres
	if backend == "mongo" {
		open = newIdleMongo
	}
	pod := open(b)
	if testing.Short() {
		n /= 50
	}
	if add != nil {
		s := pod(&traffic{})
		add(b, s, n)
		// A store's first loops would read the added records once, for its backfill.
		require.NoError(b, port.Of(s).(port.Setup).FinishBackfill(b.Context()))
	}
	return pod
}

func newIdlePostgres(b *testing.B) openPod {
	dsn := postgrestest.New(b, "").Open().Pool().Config().ConnString()
	return func(counted *traffic) engine.Store {
		config, err := pgxpool.ParseConfig(dsn)
		require.NoError(b, err)
		config.ConnConfig.DialFunc = counted.DialContext
		pool, err := pgxpool.NewWithConfig(context.Background(), config)
		require.NoError(b, err)
		b.Cleanup(pool.Close)
		db, err := postgres.New(b.Context(), pool, &postgres.Options{BusyTimeout: time.Minute})
		require.NoError(b, err)
		b.Cleanup(func() { assert.NoError(b, db.Close()) })
		return db.Store
	}
}

func newIdleMongo(b *testing.B) openPod {
	connect := func(counted *traffic) *mongodriver.Client {
		o := options.Client().ApplyURI(serverenv.Mongo.Address(b)).SetDialer(counted)
		client, err := mongodriver.Connect(o.SetMonitor(mongo.Monitor(nil)))
		require.NoError(b, err)
		b.Cleanup(func() { assert.NoError(b, client.Disconnect(context.Background())) })
		return client
	}
	o := &mongo.Options{Database: fmt.Sprintf("countersign_test_%x", rand.Uint64()), BusyTimeout: time.Minute}
	admin := connect(&traffic{})
	b.Cleanup(func() { assert.NoError(b, admin.Database(o.Database).Drop(context.Background())) })
	require.NoError(b, mongo.Migrate(b.Context(), admin, o))
	return func(counted *traffic) engine.Store {
		db, err := mongo.New(b.Context(), connect(counted), o)
		require.NoError(b, err)
		b.Cleanup(func() { assert.NoError(b, db.Close()) })
		return db.Store
	}
}

// startLoop runs a loop until the benchmark ends, before its store is closed.
func startLoop(b *testing.B, run func(ctx context.Context) error) {
	var loop sync.WaitGroup
	loop.Go(func() { assert.ErrorIs(b, run(b.Context()), context.Canceled) })
	b.Cleanup(loop.Wait)
}

// newIdleService returns a service with a job kind, a flow, a relay and retention.
func newIdleService(s engine.Store) *app.Service {
	service := app.New(s, app.Options{Publisher: noPublisher, Keep: month, Logger: noLog})
	reminderJob.Handle(service.Worker, func(context.Context, int, occurrence.Claimed) error { return nil })
	waiterFlow.Handle(service.Worker, sleep)
	return service
}

func runIdleService(ctx context.Context, s engine.Store) error {
	return cmp.Or(newIdleService(s).Run(ctx), ctx.Err())
}

// reportTraffic lets an iteration last a second, and reports the kB a minute of each name.
func reportTraffic(b *testing.B, warmUp time.Duration, byName map[string]*traffic) {
	if !testing.Short() {
		time.Sleep(warmUp)
	}
	for _, counted := range byName {
		counted.received.Store(0)
	}
	for b.Loop() {
		time.Sleep(time.Second)
	}
	for name, counted := range byName {
		b.ReportMetric(float64(counted.received.Load())/1000/b.Elapsed().Minutes(), name+"-kB/min")
	}
}

// BenchmarkIdleLoops runs each loop on a database of its own, all at the same time. Five minutes have a whole number
// of each loop's rounds, so run it with -benchtime 300x.
func BenchmarkIdleLoops(b *testing.B) {
	var starts []func()
	byName := map[string]*traffic{}
	for _, backend := range []string{"postgres", "mongo"} {
		for _, c := range []struct {
			name string
			run  func(context.Context, engine.Store) error
			add  addRecords
			n    int
		}{
			{"service", runIdleService, nil, 0},
			{"relay", idleLoops["relay"], nil, 0},
			{"relay-timers", idleLoops["relay"], addTimers, 500},
			{"gate", runIdleGate, nil, 0},
			{"gate-finished", runIdleGate, gateRecords(idleGate, paid), 10_000},
		} {
			open := newIdleDatabase(b, backend, c.add, c.n)
			counted := &traffic{}
			byName[backend+"-"+c.name] = counted
			starts = append(starts, func() {
				s := open(counted)
				startLoop(b, func(ctx context.Context) error { return c.run(ctx, s) })
			})
		}
	}
	for _, start := range starts {
		start()
	}
	reportTraffic(b, 90*time.Second, byName)
}

// BenchmarkIdleReads counts one read of what waits, as the monitor and a service's checks make it.
func BenchmarkIdleReads(b *testing.B) {
	for _, backend := range []string{"postgres", "mongo"} {
		for _, c := range []struct {
			name string
			add  addRecords
			n    int
		}{
			{"nothing", nil, 0},
			{"flows", flowsThat(sleep), 10_000},
			{"jobs", recordedJobs(reminderJob, occurrence.RecordOptions{Delay: month}), 10_000},
			{"schedules", addSchedules, 1_000},
			{"tenants", addDormantTenants, 1_000},
			{"letters", addLetters, 1_000},
		} {
			b.Run(backend+"/"+c.name, func(b *testing.B) {
				var counted traffic
				s := newIdleDatabase(b, backend, c.add, c.n)(&counted)
				read := func() { require.NoError(b, errorOf(ops.ReadOverview(b.Context(), s))) }
				read() // it connects, and prepares statements
				counted.received.Store(0)
				for b.Loop() {
					read()
				}
				b.ReportMetric(float64(counted.received.Load())/1000/float64(b.N), "kB/read")
			})
		}
	}
}

// BenchmarkIdleFleet counts all that ten pods on Postgres receive beside 10,000 sleeping flows, if they follow the
// advice of docs/run/observing.md. A service's checks take 11 minutes to slow down to one in ten minutes, so run it
// with -benchtime 600x.
func BenchmarkIdleFleet(b *testing.B) {
	const pods, scrapedPods = 10, 2
	open := newIdleDatabase(b, "postgres", flowsThat(sleep), 10_000)
	counted := &traffic{}
	for pod := range pods {
		s := open(counted)
		startLoop(b, func(ctx context.Context) error { return runIdleService(ctx, s) })
		if pod < scrapedPods {
			monitor := observe.New(s, observe.Options{Interval: 2 * time.Minute})
			startLoop(b, func(ctx context.Context) error { return keepScraping(ctx, monitor) })
		}
	}
	reportTraffic(b, 12*time.Minute, map[string]*traffic{"fleet": counted})
}

// keepScraping asks a monitor for what the gauges need, every 15 seconds.
func keepScraping(ctx context.Context, m *observe.Monitor) error {
	for {
		err := errors.Join(errorOf(m.Status(ctx)), errorOf(m.NamedLimits(ctx)), errorOf(m.Storage(ctx)))
		isSlow := errors.Is(err, countersign.ErrRetryable) // a first read can take over a second
		if err != nil && !isSlow && ctx.Err() == nil {
			return err
		}
		if err := runner.Sleep(ctx, 15*time.Second); err != nil {
			return ctx.Err()
		}
	}
}
