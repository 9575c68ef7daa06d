package cost_test

import (
	"context"
	"fmt"
	"io"
	"math"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/require"
)

// A shape is one way in which a store grows.
type shape struct {
	name   string
	grow   func(t testing.TB, db *meteredDB, first, end int) (work int) // work is the number of due jobs or effects that it adds
	runner string                                                       // the task that does this work
}

var shapes = []shape{
	{"jobs", growJobs, "worker"},
	{"tenants", growTenants, "worker"},
	{"owners", growOwners, "relay"},
	{"history", growHistory, "relay"},
	{"events", growEvents, ""},
}

func growJobs(t testing.TB, db *meteredDB, first, end int) int {
	s := db.newProcess()
	registerTriggers(t, s, "t")
	allowLeases(t, s, shop.Scope(), "t")
	require.NoError(t, record(t.Context(), s, shop.Scope(), jobsOf("t", first, end)...))
	return end - first
}

// growTenants adds idle tenants, and some jobs of another one.
func growTenants(t testing.TB, db *meteredDB, first, end int) int {
	work := growJobs(t, db, first, first+50)
	s := db.newProcess()
	later := jobsOf("t", 0, 1)
	later[0].NotBefore = db.clock.Now().AddDate(1, 0, 0)
	concurrently(t, first, end, func(i int) error { return record(t.Context(), s, tenant(i).Scope(), later...) })
	return work
}

// commitOf returns a commit with an event and an effect for each position from first to before end.
func commitOf(owner string, first, end int) durable.Commit {
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(strings.Repeat("x", 100))}
	c := durable.Commit{Owner: owner, Create: true, ExpectedPosition: uint64(first), Inbox: durable.Inbox{ID: fmt.Sprint(first)}}
	var events []durable.Payload
	for i := first; i < end; i++ {
		events = append(events, payload)
		c.Effects = append(c.Effects, durable.Intent{ID: fmt.Sprint(i), Payload: payload})
	}
	c.State = durable.Append(events...)
	return c
}

func growOwners(t testing.TB, db *meteredDB, first, end int) int {
	s := db.newProcess()
	concurrently(t, first, end, func(i int) error { return errorOf(s.CommitOwner(t.Context(), commitOf(fmt.Sprint(i), 0, 1))) })
	return end - first
}

func growHistory(t testing.TB, db *meteredDB, first, end int) int {
	s := db.newProcess()
	for at := first; at < end; at += 100 {
		require.NoError(t, errorOf(s.CommitOwner(t.Context(), commitOf("long", at, min(at+100, end)))))
	}
	return end - first
}

func growEvents(t testing.TB, db *meteredDB, first, end int) int {
	s := db.newProcess()
	types := eventlog.RegisterEventTypes{EventStore: shop.EventStore, Types: []eventlog.EventType{{ID: "t", Schema: []byte("true")}}}
	require.NoError(t, errorOf(s.RegisterEventTypes(t.Context(), types)))
	for at := first; at < end; at += 500 {
		req := eventlog.AppendEvents{Sequence: eventlog.Log(shop)}
		for i := at; i < min(at+500, end); i++ {
			req.Events = append(req.Events, eventlog.Event{Type: "t", Source: fmt.Sprint(i), Content: []byte("{}"), Tags: []eventlog.Tag{{Value: fmt.Sprint(i)}}})
		}
		require.NoError(t, errorOf(s.AppendEvents(t.Context(), req)))
	}
	return 0
}

// tasks are what must not need more memory on a larger store. Runners end after some work.
var tasks = map[string]func(t testing.TB, s engine.Store, work int){
	"verify": func(t testing.TB, s engine.Store, _ int) {
		violations, err := storeadmin.Verify(t.Context(), s, nil)
		require.NoError(t, err)
		require.Empty(t, violations)
	},
	"export": func(t testing.TB, s engine.Store, _ int) {
		require.NoError(t, storeadmin.Export(t.Context(), s, io.Discard))
	},
	"worker": func(t testing.TB, s engine.Store, work int) {
		ctx, did := endAfter(t, work)
		w := occurrence.NewWorker(s, countersign.Scope{EventStore: shop.EventStore}, occurrence.WorkerOptions{})
		w.Handle("t", func(context.Context, occurrence.Claimed) error { return did() })
		require.ErrorIs(t, w.Run(ctx), context.Canceled)
	},
	"relay": func(t testing.TB, s engine.Store, work int) {
		ctx, did := endAfter(t, work)
		publisher := relay.PublisherFunc(func(context.Context, relay.Publication) error { return did() })
		require.ErrorIs(t, relay.New(s, publisher, relay.Options{}).Run(ctx), context.Canceled)
	},
}

// endAfter returns a context that ends when did was called n times.
func endAfter(t testing.TB, n int) (ctx context.Context, did func() error) {
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	var calls atomic.Int64
	return ctx, func() error {
		if calls.Add(1) == int64(n) {
			cancel()
		}
		return nil
	}
}

func liveHeap() int64 {
	runtime.GC()
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int64(stats.HeapAlloc)
}

// measureHeap runs a task on a store with empty caches, and returns the most bytes that it has added to the live heap. It takes a
// sample whenever the task has read some hundred rows, while these are in memory.
func measureHeap(t testing.TB, db *meteredDB, task string, work int) (peak int64) {
	t.Helper()
	const sampledRows = 200
	runtime.GC() // pools keep their values for one more cycle
	before := liveHeap()
	var mu sync.Mutex
	due := int64(0)
	sample := func() {
		mu.Lock()
		defer mu.Unlock()
		if rows := db.rows.Load(); rows >= due {
			due = rows + sampledRows
			peak = max(peak, liveHeap())
		}
	}
	db.afterRead.Store(&sample)
	defer db.afterRead.Store(nil)
	tasks[task](t, db.newProcess(), work)
	mu.Lock()
	defer mu.Unlock()
	return peak - min(before, liveHeap()) // a connection can free a buffer that earlier writes have left
}

// measureGrowth returns the heap of each task on a store with n records, and then on one with ten times as many. A runner
// comes first and does half of the new work, at most mostWork, so that the other tasks see finished and unfinished records.
func measureGrowth(t testing.TB, db *meteredDB, s shape, n, mostWork int, names []string) map[string][]int64 {
	t.Helper()
	uses := map[string][]int64{}
	for _, added := range [][2]int{{0, n}, {n, 10 * n}} {
		work := min(s.grow(t, db, added[0], added[1])/2, mostWork)
		for _, name := range names {
			uses[name] = append(uses[name], measureHeap(t, db, name, work))
		}
	}
	return uses
}

// BenchmarkHeap prints what each task adds to the live heap with 10,000 records, and its ratio to that with 1,000. Run it with
// -benchtime 1x. With -short, there are a twentieth of the records.
func BenchmarkHeap(b *testing.B) {
	records := 1000
	if testing.Short() {
		records /= 20
	}
	for _, backend := range []string{"sqlite", "postgres", "mongo"} {
		for _, s := range shapes {
			names := []string{"export"}
			if backend != "mongo" {
				names = strings.Fields(s.runner + " export verify")
			}
			b.Run(backend+"/"+s.name, func(b *testing.B) {
				for name, use := range measureGrowth(b, openMetered(b, backend), s, records, math.MaxInt, names) {
					b.ReportMetric(float64(use[1])/(1<<20), name+"-MiB")
					b.ReportMetric(float64(use[1])/float64(use[0]), "x-"+name+"-heap-at-a-tenth")
				}
				b.ReportMetric(0, "ns/op")
			})
		}
	}
}
