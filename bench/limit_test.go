package bench

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	ours "github.com/countersign/countersign/store"
	csmongo "github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

const limitedKeys = 100

var limitedBacklogs = map[string]int{"sqlite": 2_000, "postgres": 2_000, "mongo": 500}

// BenchmarkLimitedWork compares workers with default options under a named limit that is never full with the same workers without one.
// In each turn they handle a backlog, whose jobs have 100 keys if the limit is per key. Each worker has its own store, as if it had its
// own process.
func BenchmarkLimitedWork(b *testing.B) {
	for _, kind := range []string{"sqlite", "postgres", "mongo"} {
		for _, workers := range []int{1, 4} {
			for _, isPerKey := range []bool{false, true} {
				b.Run(fmt.Sprintf("%s/workers=%d/keys=%t", kind, workers, isPerKey), func(b *testing.B) {
					limit := occurrence.NewLimit("provider", occurrence.LimitOptions{Concurrency: 1_000, PerKey: isPerKey})
					limited := workBacklog(b, openStores(b, kind, workers), limitedBacklogs[kind], isPerKey, limit)
					plain := workBacklog(b, openStores(b, kind, workers), limitedBacklogs[kind], false)
					limited()
					plain()
					compareTurns(b, "jobs/s", "x-unlimited", limited, plain)
				})
			}
		}
	}
}

// openStores opens a new database n times.
func openStores(b *testing.B, kind string, n int) (stores []ours.Backend) {
	type closable interface {
		ours.Backend
		io.Closer
	}
	var open func() (closable, error)
	switch kind {
	case "sqlite":
		path := filepath.Join(b.TempDir(), "db")
		open = func() (closable, error) { return sqlite.Open(b.Context(), path, nil) }
	case "postgres":
		options := &postgres.Options{Schema: newSchema(b)}
		open = func() (closable, error) {
			return postgres.Open(b.Context(), os.Getenv("COUNTERSIGN_TEST_POSTGRES_DSN"), options)
		}
	default:
		database, _ := newShopDatabase(b)
		options := &csmongo.Options{Database: database.Name()}
		must(b, csmongo.Migrate(b.Context(), database.Client(), options))
		open = func() (closable, error) { return csmongo.New(b.Context(), database.Client(), options) }
	}
	for range n {
		db, err := open()
		must(b, err)
		b.Cleanup(func() { _ = db.Close() })
		stores = append(stores, db)
	}
	return stores
}

// workBacklog returns a turn that records a backlog, and measures how fast a worker on each store handles it.
func workBacklog(b *testing.B, stores []ours.Backend, jobs int, hasKeys bool, limits ...*occurrence.Limit) turn {
	kind := occurrence.Define[int]("job", occurrence.JobOptions{Limits: limits})
	must(b, occurrence.Configure(b.Context(), stores[0], occurrence.ConfigureTrigger{Trigger: "job"}))
	recorded := 0
	return func() float64 {
		records := make([]occurrence.Record, scaled(jobs))
		for i := range records {
			recorded++
			records[i] = occurrence.Record{Trigger: "job", IdempotencyID: fmt.Sprint(recorded), Payload: []byte("1")}
			if hasKeys {
				records[i].LimitKey = fmt.Sprint("host-", i%limitedKeys)
			}
		}
		for some := range slices.Chunk(records, occurrence.MaxRecords) {
			_, err := stores[0].RecordOccurrences(b.Context(), occurrence.RecordOccurrences{Records: some})
			must(b, err)
		}
		ctx, stop := context.WithCancel(b.Context())
		defer stop()
		var handled atomic.Int64
		var running sync.WaitGroup
		began := time.Now()
		for _, db := range stores {
			worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
			kind.Handle(worker, func(context.Context, int, occurrence.Claimed) error {
				if handled.Add(1) == int64(len(records)) {
					stop()
				}
				return nil
			})
			running.Go(func() { _ = worker.Run(ctx) })
		}
		running.Wait() // until the last completions are stored
		return float64(len(records)) / time.Since(began).Seconds()
	}
}
