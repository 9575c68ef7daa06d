package brokerrun

import (
	"context"
	"fmt"
	"iter"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/countersigntest/sqlitetest"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/require"
)

// InFlight is how many messages both sides of a [Contest] handle at the same time.
const InFlight = 64

// A Contest is an empty queue with two ways to consume it.
type Contest struct {
	Publish func(ctx context.Context, key string, payload []byte) error
	Source  func() ack.Source
	// Loop uses the client alone, well configured and with [InFlight] messages at a time. It calls handle, and then acknowledges as
	// the source does, until ctx ends.
	Loop func(ctx context.Context, handle func(ctx context.Context, key string, payload []byte) error) error
	// Backlog is optional. With it, each run also checks that the broker has all acknowledgments.
	Backlog func(ctx context.Context) (int, error)
}

// CompareWithLoop measures [ack.Once] against the same [once.Do] in a plain loop, on each database. The metric "ratio" is the
// throughput of Once divided by that of the loop. One iteration is four runs of 5,000 messages, or of 300 with -short, in the order
// loop, Once, Once, loop. Each run has a new queue, and counts from its first message to its last.
func CompareWithLoop(b *testing.B, newContest func(b *testing.B) Contest) {
	b.Helper()
	b.Run("memory", func(b *testing.B) {
		compare(b, newContest, func() once.Database[*memory.Tx] { return memory.New() })
	})
	b.Run("sqlite", func(b *testing.B) {
		compare(b, newContest, func() once.Database[*sqlite.Tx] { return sqlitetest.New(b).Open() })
	})
	b.Run("postgres", func(b *testing.B) {
		compare(b, newContest, func() once.Database[*postgres.Tx] { return postgrestest.New(b, "").Open() })
	})
}

func compare[T once.Tx](b *testing.B, newContest func(b *testing.B) Contest, open func() once.Database[T]) {
	b.Helper()
	count := 5000
	if testing.Short() {
		count = 300
	}
	var loopTime, onceTime time.Duration
	handled := 0
	for b.Loop() {
		loopTime += timeRun(b, open(), newContest(b), count, runLoop)
		onceTime += timeRun(b, open(), newContest(b), count, runOnce)
		onceTime += timeRun(b, open(), newContest(b), count, runOnce)
		loopTime += timeRun(b, open(), newContest(b), count, runLoop)
		handled += 2 * count
	}
	b.ReportMetric(0, "ns/op")
	b.ReportMetric(float64(handled)/loopTime.Seconds(), "loop-msgs/s")
	b.ReportMetric(float64(handled)/onceTime.Seconds(), "once-msgs/s")
	b.ReportMetric(loopTime.Seconds()/onceTime.Seconds(), "ratio")
}

// CompareBatches measures [ack.OnceAll], with small and with large batches, against [ack.Once]. It does not use the
// contest's Loop. One iteration runs each size before and after Once, with 20,000 messages, or 1,000 with -short. Once
// gets a quarter of those.
func CompareBatches(b *testing.B, newContest func(b *testing.B) Contest) {
	b.Helper()
	b.Run("sqlite", func(b *testing.B) {
		compareBatches(b, newContest, func() once.Database[*sqlite.Tx] { return sqlitetest.New(b).Open() })
	})
	b.Run("postgres", func(b *testing.B) {
		compareBatches(b, newContest, func() once.Database[*postgres.Tx] { return postgrestest.New(b, "").Open() })
	})
}

func compareBatches[T once.Tx](b *testing.B, newContest func(b *testing.B) Contest, open func() once.Database[T]) {
	b.Helper()
	count := 20_000
	if testing.Short() {
		count = 1000
	}
	var onceTime time.Duration
	batchTimes := map[int]time.Duration{}
	runBatches := func() {
		for _, size := range []int{50, 1000} {
			batchTimes[size] += timeRun(b, open(), newContest(b), count, runOnceAll[T](size))
		}
	}
	for b.Loop() {
		runBatches()
		onceTime += timeRun(b, open(), newContest(b), count/4, runOnce)
		runBatches()
	}
	b.ReportMetric(0, "ns/op")
	onceRate := float64(b.N*count/4) / onceTime.Seconds()
	for size, took := range batchTimes {
		rate := float64(2*b.N*count) / took.Seconds()
		b.ReportMetric(rate, fmt.Sprint("msgs/s-", size))
		b.ReportMetric(rate/onceRate, fmt.Sprint("x-once-", size))
	}
}

func runOnceAll[T once.Tx](concurrency int) func(context.Context, once.Database[T], Contest, func()) error {
	return func(ctx context.Context, db once.Database[T], c Contest, step func()) error {
		handle := func(_ context.Context, _ T, batch iter.Seq2[context.Context, ack.Message]) error {
			for range batch {
				step()
			}
			return nil
		}
		return ack.OnceAll(ctx, c.Source(), db, "compare", handle, ack.Options{Concurrency: concurrency})
	}
}

func runLoop[T once.Tx](ctx context.Context, db once.Database[T], c Contest, step func()) error {
	return c.Loop(ctx, func(ctx context.Context, key string, payload []byte) error {
		_, err := once.Do(ctx, db, once.Message{Handler: "compare", ID: key, Body: payload, PublishedAt: publishedAt}, func(context.Context, T) (bool, error) {
			step()
			return true, nil
		})
		return err
	})
}

// publishedAt stands for the broker's timestamp, which a source passes on to once.Do.
var publishedAt = time.Now()

func runOnce[T once.Tx](ctx context.Context, db once.Database[T], c Contest, step func()) error {
	return ack.Once(ctx, c.Source(), db, "compare", func(context.Context, T, ack.Message) (bool, error) {
		step()
		return true, nil
	}, ack.Options{Concurrency: InFlight})
}

// timeRun returns the time between the first and the last message.
func timeRun[T once.Tx](b *testing.B, db once.Database[T], c Contest, count int, run func(context.Context, once.Database[T], Contest, func()) error) time.Duration {
	b.Helper()
	require.NoError(b, publishAll(b.Context(), c.Publish, count))
	runtime.GC()
	ctx, stop := context.WithCancel(b.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	var handled atomic.Int64
	times := make(chan time.Time, 2)
	running.Go(func() {
		err := run(ctx, db, c, func() {
			if n := handled.Add(1); n == 1 || n == int64(count) {
				times <- time.Now()
			}
		})
		if ctx.Err() == nil {
			b.Errorf("the consumer has ended: %v", err)
		}
	})
	awaitNothingLeft(b, func() (int, error) { return max(count-int(handled.Load()), 0), nil })
	if c.Backlog != nil {
		awaitNothingLeft(b, func() (int, error) { return c.Backlog(ctx) })
	}
	if b.Failed() {
		b.FailNow()
	}
	first := <-times
	return (<-times).Sub(first)
}
