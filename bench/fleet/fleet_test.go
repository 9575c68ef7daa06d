package fleet

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"
)

var (
	window   = flag.Duration("for", 3*time.Second, "how long a backlog or a light load is measured")
	delay    = flag.Duration("delay", 2*time.Millisecond, "the time that is added to each round trip")
	meanWork = flag.Duration("work", 100*time.Millisecond, "how long a handler sleeps on average")
)

const (
	slotsPerPod = 32
	lightRate   = 30 // items per second
	patience    = time.Minute
)

// An item is the payload of a job, a flow or an outbox message.
type item struct {
	Number   int
	Enqueued time.Time
	Marker   string // see [freeze]
}

// A workload is what the pods of a fleet run.
type workload struct {
	name string
	// setUp creates a database, and returns the function that makes a pod on it.
	setUp func(f *fleet) (newPod func(dialer) pod)
}

type pod struct {
	enqueue func(ctx context.Context, items ...item) error
	run     func(ctx context.Context) error // until ctx ends
}

// A fleet is some pods that share a database.
type fleet struct {
	b        *testing.B
	pods     []pod
	producer pod // never runs, and has a direct connection
	network  network
	calls    callLog
	warnings warningLog
	logger   *slog.Logger
	enqueued atomic.Int64
	running  sync.WaitGroup
}

// runLines measures a new fleet of each size. A smoke test has at most eight pods.
func runLines(b *testing.B, w workload, measure func(*fleet), sizes ...int) {
	for _, size := range sizes {
		b.Run(fmt.Sprintf("%s/pods=%d", w.name, size), func(b *testing.B) {
			if b.N > 1 {
				b.Fatal("each line has one iteration: pass -benchtime 1x, and repeat it with -count")
			}
			if testing.Short() {
				size = min(size, 8)
			}
			f := newFleet(b, w, size)
			measure(f)
			f.warnings.report(b)
			b.ReportMetric(0, "ns/op")
		})
	}
}

func newFleet(b *testing.B, w workload, size int) *fleet {
	f := &fleet{b: b}
	f.logger = slog.New(&f.warnings)
	newPod := w.setUp(f)
	f.producer = newPod(direct)
	for range size {
		f.pods = append(f.pods, newPod(&link{&f.network}))
	}
	f.setSlowdown(1)
	b.Cleanup(func() {
		f.setSlowdown(0)
		f.running.Wait()
	})
	return f
}

// setSlowdown multiplies the network delay and the duration of the handlers.
func (f *fleet) setSlowdown(factor int) {
	f.network.delay.Store(int64(*delay) * int64(factor))
	f.calls.setMeanWork(*meanWork * time.Duration(factor))
}

func (f *fleet) slots() int { return len(f.pods) * slotsPerPod }

func (f *fleet) start() {
	for _, p := range f.pods {
		f.spawn(p.run)
	}
}

// spawn calls run in a goroutine, with a context that ends with the benchmark.
func (f *fleet) spawn(run func(context.Context) error) {
	ctx := f.b.Context()
	f.running.Go(func() {
		if err := run(ctx); err != nil && ctx.Err() == nil {
			f.b.Error(err)
		}
	})
}

// handle is the handler of all workloads.
func (f *fleet) handle(it item) error {
	select {
	case <-time.After(f.calls.begin(it)):
	case <-f.b.Context().Done():
	}
	return nil
}

func (f *fleet) newItem() item { return item{Number: int(f.enqueued.Add(1)), Enqueued: time.Now()} }

// fill enqueues a backlog.
func (f *fleet) fill(count int) {
	items := make([]item, count)
	for i := range items {
		items[i] = f.newItem()
	}
	must(f.b, f.producer.enqueue(f.b.Context(), items[0])) // creates the queue
	for batch := range slices.Chunk(items[1:], 250) {
		must(f.b, f.producer.enqueue(f.b.Context(), batch...))
	}
}

// startLightLoad enqueues items at a steady rate, through the senders round-robin. A slow request doesn't delay the next one.
func (f *fleet) startLightLoad(senders ...pod) {
	f.spawn(func(ctx context.Context) error {
		for ticks := time.Tick(time.Second / lightRate); ctx.Err() == nil; <-ticks {
			it := f.newItem()
			f.spawn(func(ctx context.Context) error { return senders[it.Number%len(senders)].enqueue(ctx, it) })
		}
		return nil
	})
}

// await fails the benchmark if a condition does not come true.
func (f *fleet) await(what string, condition func() bool) {
	f.b.Helper()
	if !eventually(patience, condition) {
		f.warnings.report(f.b)
		f.b.Fatal("timed out waiting for", what)
	}
}

func eventually(timeout time.Duration, condition func() bool) bool {
	for deadline := time.Now().Add(timeout); !condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			return false
		}
	}
	return true
}

// concurrently returns a function that enqueues all its items at once, so that they share transactions.
func concurrently(enqueue func(context.Context, item) error) func(context.Context, ...item) error {
	return func(ctx context.Context, items ...item) error {
		failures := make([]error, len(items))
		var wg sync.WaitGroup
		for i, it := range items {
			wg.Go(func() { failures[i] = enqueue(ctx, it) })
		}
		wg.Wait()
		return errors.Join(failures...)
	}
}

func must(b *testing.B, err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}
