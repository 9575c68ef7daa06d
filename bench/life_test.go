package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/bench/internal/meter"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	lifeRate        = 300 // messages a second, in the steady loads
	lifeHandlers    = 100 // of the peers
	lifeConnections = 24
	largestBacklog  = 2000 // at which the callers wait for the worker, in a load without a rate

	createLifeOrders = "CREATE TABLE orders (id text PRIMARY KEY, n int)"
	insertLifeOrder  = "INSERT INTO orders VALUES ($1, 1)"
)

// A load is what each side of a comparison gets.
type load struct {
	rate           int // messages a second; 0 is as many as the worker keeps up with
	hasIDs         bool
	keepsIDs       bool // for ever, which is countersign's default; otherwise an id is deleted with its job
	hasSubjects    bool // each message names a data subject
	warmUp, length time.Duration
	keep           time.Duration
	stored         int           // finished messages that the database has at the start
	interval       time.Duration // between two passes of pruning; 0 is countersign's default
}

func (l load) keepingIDs() load {
	l.keepsIDs = true
	return l
}

// passInterval returns the time between two passes. River's side deletes as often as countersign does, so that both store as much.
func (l load) passInterval() time.Duration {
	return cmp.Or(l.interval, max(l.keep/16, min(l.keep/4, 15*time.Second), 250*time.Millisecond))
}

// A lifeSide is this library or a peer, such as River with a table for the answers.
type lifeSide interface {
	migrate(b *testing.B, pool *pgxpool.Pool)
	start(b *testing.B, pool *pgxpool.Pool, l load, work func(lifeJob)) lifeService
}

// A lifeFiller is a side that can take a load with stored messages.
type lifeFiller interface {
	// fill stores finished messages, as a steady load would have left them at the time end.
	fill(b *testing.B, config *pgxpool.Config, messages int, end time.Time)
}

// A lifeService answers messages, and runs its worker and its pruning until stop is called.
type lifeService struct {
	handle func(ctx context.Context, id string) error
	stop   func() error
}

type lifeJob struct {
	Order    string `river:"unique"`
	Recorded int64  // in nanoseconds since 1970
}

func newLifeJob(id string) lifeJob { return lifeJob{Order: id, Recorded: time.Now().UnixNano()} }

// Kind implements River's JobArgs.
func (lifeJob) Kind() string { return "invoice" }

// BenchmarkLife measures what a message costs on Postgres over its whole life: it is answered, its job is worked off, and both are
// pruned. Each side runs alone in a new database, and nothing else may use the server. Run it with -benchtime 1x.
//
// COUNTERSIGN_BENCH_LENGTH scales all its times, and is about how long one side runs.
func BenchmarkLife(b *testing.B) {
	unit, err := time.ParseDuration(cmp.Or(os.Getenv("COUNTERSIGN_BENCH_LENGTH"), scaled(25*time.Second).String()))
	must(b, err)
	if unit < time.Second {
		b.Fatal("COUNTERSIGN_BENCH_LENGTH must be at least a second")
	}
	run := func(name string, s lifeSide, l load) { b.Run(name, func(b *testing.B) { measureLife(b, s, l) }) }

	// The warm-up lasts until records are deleted as fast as they come.
	steady := load{rate: lifeRate, hasIDs: true, keep: unit * 4 / 10, warmUp: unit / 2, length: unit * 6 / 10}
	run("steady/countersign", ourLife{}, steady)
	run("steady/river", riverLife{}, steady)
	run("steady/river-tuned", tunedRiver(2*time.Millisecond), steady)
	run("steady/kept", ourLife{}, steady.keepingIDs())

	withoutIDs := steady
	withoutIDs.hasIDs = false
	run("no-ids/countersign", ourLife{}, withoutIDs)
	run("no-ids/river", riverLife{}, withoutIDs)

	// A store is ten times as large because it keeps its records ten times as long, and so its passes are ten times as far apart.
	// Both loads last for a whole number of passes, and begin with one.
	for _, passes := range []int{10, 1} {
		l := load{rate: lifeRate, length: unit, interval: unit / time.Duration(passes)}
		l.keep = 16 * l.interval
		l.stored = int((l.keep + l.interval).Seconds() * lifeRate)
		run(fmt.Sprintf("stored-%dx/countersign", 10/passes), ourLife{}, l)
		run(fmt.Sprintf("stored-%dx/river", 10/passes), riverLife{}, l)
	}

	// The loads at full speed are short, so this library runs before, between and after River's settings.
	runAtFullSpeed := func(name string, l load) {
		runOurs := func(turn int) {
			run(fmt.Sprint(name, "/countersign-", turn), ourLife{}, l)
			if l.hasIDs {
				run(fmt.Sprint(name, "/kept-", turn), ourLife{}, l.keepingIDs())
			}
		}
		runOurs(1)
		run(name+"/river", riverLife{}, l)
		run(name+"/river-5ms", riverLife{cooldown: 5 * time.Millisecond}, l)
		runOurs(2)
		for _, cooldown := range []time.Duration{2 * time.Millisecond, 10 * time.Millisecond, 20 * time.Millisecond} {
			run(fmt.Sprint(name, "/river-tuned-", cooldown), tunedRiver(cooldown), l)
		}
		runOurs(3)
	}
	full := load{keep: unit / 10, warmUp: unit / 8, length: unit * 3 / 10}
	runAtFullSpeed("full", full)
	fullWithIDs := full
	fullWithIDs.hasIDs = true
	runAtFullSpeed("full-ids", fullWithIDs)

	// The cost of a data subject. The two loads alternate, so that a slow minute of the machine hits both.
	labelled := full
	labelled.hasSubjects = true
	for pair := range 3 {
		run(fmt.Sprint("subjects/without-", pair), ourLife{}, full)
		run(fmt.Sprint("subjects/with-", pair), ourLife{}, labelled)
	}
}

func measureLife(b *testing.B, s lifeSide, l load) {
	db := newMeteredDatabase(b)
	pool := openLifePool(b, db.Config())
	_, err := pool.Exec(b.Context(), createLifeOrders)
	must(b, err)
	s.migrate(b, pool)
	if l.stored > 0 {
		end := time.Now()
		s.(lifeFiller).fill(b, db.Config(), l.stored, end)
		settleDatabase(b, db, pool)
		l.keep += time.Since(end) // so that the time of the filling has made no record old
	}
	_, err = db.Conn.Exec(b.Context(), "CHECKPOINT") // the first change of each page after it writes the whole page into the WAL
	must(b, err)
	runtime.GC()

	var t traffic
	first := readCosts(b, db, &t)
	service := s.start(b, pool, l, t.work)
	defer func() { must(b, service.stop()) }()
	ctx, cancel := context.WithCancel(b.Context())
	var sending sync.WaitGroup
	defer sending.Wait()
	defer cancel()
	sending.Go(func() { t.send(ctx, b, service, l.rate, 0) })
	if l.warmUp > 0 {
		time.Sleep(l.warmUp)
		first = readCosts(b, db, &t)
	}
	time.Sleep(time.Until(first.at.Add(l.length)))
	reportCosts(b, first, readCosts(b, db, &t))
	b.ReportMetric(float64(l.stored), "stored")
}

func newMeteredDatabase(b *testing.B) *meter.Postgres {
	b.Helper()
	dsn := os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN")
	if dsn == "" {
		b.Skip("COUNTERSIGN_TEST_POSTGRES_DSN names no server")
	}
	db, err := meter.NewPostgres(b.Context(), dsn)
	must(b, err)
	b.Cleanup(func() { must(b, db.Drop()) })
	return db
}

func openLifePool(b *testing.B, config *pgxpool.Config) *pgxpool.Pool {
	b.Helper()
	config.MaxConns = lifeConnections
	pool, err := pgxpool.NewWithConfig(b.Context(), config)
	must(b, err)
	b.Cleanup(pool.Close)
	return pool
}

// settleDatabase packs a filled database, because the sides fill theirs in ways that leave different gaps. Then it vacuums, so that
// autovacuum doesn't during the measurement. The connections that have filled it must have ended, because their last counts would
// else arrive after the vacuum.
func settleDatabase(b *testing.B, db *meter.Postgres, pool *pgxpool.Pool) {
	const othersAreConnected = `SELECT count(*) > 1 FROM pg_stat_activity
		WHERE datname = current_database() AND backend_type = 'client backend'`
	pool.Reset()
	for isBusy := true; isBusy; time.Sleep(10 * time.Millisecond) {
		must(b, db.Conn.QueryRow(b.Context(), othersAreConnected).Scan(&isBusy))
	}
	for _, statement := range []string{"VACUUM FULL", "VACUUM ANALYSE"} {
		_, err := pool.Exec(b.Context(), statement)
		must(b, err)
	}
}

// traffic sends messages, and counts their jobs.
type traffic struct {
	sent, worked atomic.Int64

	mu     sync.Mutex
	delays []float64 // the milliseconds until each job has begun
}

// send lets the callers send messages until ctx ends, or until they reach a limit other than 0. A call that has begun is never cancelled.
func (t *traffic) send(ctx context.Context, b *testing.B, s lifeService, rate, limit int) {
	began := time.Now()
	var running sync.WaitGroup
	for range callers {
		running.Go(func() {
			for ctx.Err() == nil {
				n := t.sent.Add(1)
				if limit > 0 && n > int64(limit) {
					return
				}
				if rate > 0 {
					time.Sleep(time.Until(began.Add(time.Duration(n) * time.Second / time.Duration(rate))))
				}
				for rate == 0 && n-t.worked.Load() > largestBacklog && ctx.Err() == nil {
					time.Sleep(5 * time.Millisecond)
				}
				id := rand.Text()
				err := s.handle(context.WithoutCancel(ctx), id)
				if errors.Is(err, countersign.ErrRetryable) { // a broker would deliver it again
					b.Log(err)
					err = s.handle(context.WithoutCancel(ctx), id)
				}
				if err != nil {
					b.Error(err)
					return
				}
			}
		})
	}
	running.Wait()
}

func (t *traffic) work(j lifeJob) {
	delay := time.Since(time.Unix(0, j.Recorded))
	t.mu.Lock()
	defer t.mu.Unlock()
	t.delays = append(t.delays, 1000*delay.Seconds())
	t.worked.Add(1)
}

// costs are the totals at one moment.
type costs struct {
	meter.Counters
	at             time.Time
	server, client time.Duration
	delays         []float64 // of all jobs so far
}

func readCosts(b *testing.B, db *meter.Postgres, t *traffic) costs {
	b.Helper()
	counters, err := db.ReadCounters(b.Context())
	must(b, err)
	server, err := db.ServerTime()
	must(b, err)
	t.mu.Lock()
	defer t.mu.Unlock()
	return costs{Counters: counters, at: time.Now(), server: server, client: meter.OwnTime(), delays: t.delays}
}

func reportCosts(b *testing.B, first, last costs) {
	delays := last.delays[len(first.delays):]
	if len(delays) == 0 {
		b.Fatal("no job has run")
	}
	messages := float64(len(delays))
	b.ReportMetric(0, "ns/op") // it would count the set-up
	b.ReportMetric(messages/last.at.Sub(first.at).Seconds(), "messages/s")
	b.ReportMetric(float64((last.server-first.server).Microseconds())/messages, "server-µs")
	b.ReportMetric(float64((last.client-first.client).Microseconds())/messages, "client-µs")
	b.ReportMetric(float64((last.server-first.server+last.client-first.client).Microseconds())/messages, "cpu-µs")
	b.ReportMetric((last.WritingCommits-first.WritingCommits)/messages, "commits")
	b.ReportMetric((last.RowsRead-first.RowsRead)/messages, "rows-read")
	b.ReportMetric(100*(last.RowsDeleted-first.RowsDeleted)/max(last.RowsInserted-first.RowsInserted, 1), "deleted-%") // shows that pruning keeps up
	b.ReportMetric((last.WALBytes-first.WALBytes)/messages, "WAL-bytes")
	b.ReportMetric(median(delays), "ms-p50")
	b.ReportMetric(percentile(delays, 99), "ms-p99")
}
