package occurrence_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	roundTime = 50 * time.Millisecond // the longest that a busy worker lets a job or a completion wait
	loadGap   = 3 * time.Millisecond
)

type claimFunc = func(context.Context, occurrence.ClaimOccurrences) ([]occurrence.Claimed, error)

// A roundBook notes when workers claim and complete. In a bubble, the requests of one moment would share a transaction.
type roundBook struct {
	*memory.Store
	claim claimFunc // the store's, unless a test wraps it

	mu          sync.Mutex
	claims      int
	completions map[time.Time]bool
	completedAt map[string]time.Time // by the job's id
}

func (b *roundBook) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	claimed, err := b.claim(ctx, req)
	b.mu.Lock()
	defer b.mu.Unlock()
	b.claims += min(len(claimed), 1)
	return claimed, err
}

func (b *roundBook) CompleteOccurrence(ctx context.Context, req occurrence.CompleteOccurrence) (occurrence.Settled, error) {
	b.mu.Lock()
	b.completions[time.Now()] = true
	b.completedAt[req.Lease.ID] = time.Now()
	b.mu.Unlock()
	return b.Store.CompleteOccurrence(ctx, req)
}

// completionOf returns when a job was completed, or the zero time.
func (b *roundBook) completionOf(id string) time.Time {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.completedAt[id]
}

// takeCounts returns the transactions since the last call.
func (b *roundBook) takeCounts() (claims, completions int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	claims, completions = b.claims, len(b.completions)
	b.claims = 0
	clear(b.completions)
	return claims, completions
}

// A loadedWorker has a kind of job with which a test keeps it busy.
type loadedWorker struct {
	t      *testing.T
	db     *roundBook
	worker *occurrence.Worker
	load   *occurrence.Job[int]

	mu      sync.Mutex
	delays  []time.Duration      // until the jobs of the load have begun
	endedAt map[string]time.Time // by the job's id
}

func newLoadedWorker(t *testing.T) *loadedWorker {
	db := &roundBook{Store: memory.New(), completions: map[time.Time]bool{}, completedAt: map[string]time.Time{}}
	db.claim = db.Store.ClaimOccurrences
	l := &loadedWorker{t: t, db: db, load: occurrence.Define[int]("load", occurrence.JobOptions{}), endedAt: map[string]time.Time{}}
	l.worker = l.newWorker()
	return l
}

func (l *loadedWorker) newWorker() *occurrence.Worker {
	w := occurrence.NewWorker(l.db, countersign.Scope{}, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	l.load.Handle(w, func(_ context.Context, n int, job occurrence.Claimed) error {
		delay := time.Since(job.RecordedAt)
		time.Sleep(time.Duration(n%7) * 1100 * time.Microsecond) // so that they don't end together
		l.mu.Lock()
		defer l.mu.Unlock()
		l.delays = append(l.delays, delay)
		l.endedAt[job.ID] = time.Now()
		return nil
	})
	return w
}

// send records the load for some time, at random moments.
func (l *loadedWorker) send(ctx context.Context, length time.Duration) (jobs int) {
	random := rand.New(rand.NewPCG(1, uint64(length)))
	for began := time.Now(); time.Since(began) < length && ctx.Err() == nil; jobs++ {
		_, err := l.load.Record(l.t.Context(), l.db, jobs, nil)
		assert.NoError(l.t, err)
		time.Sleep(time.Duration(random.ExpFloat64() * float64(loadGap)))
	}
	return jobs
}

// underLoad calls f when the worker gathers, and keeps the load up meanwhile.
func (l *loadedWorker) underLoad(f func()) {
	_ = during(l.t, l.worker, func() {
		ctx, stop := context.WithCancel(l.t.Context())
		var sending sync.WaitGroup
		defer sending.Wait()
		defer stop()
		sending.Go(func() { l.send(ctx, time.Hour) })
		time.Sleep(500 * time.Millisecond)
		l.db.takeCounts()
		time.Sleep(4 * roundTime)
		claims, _ := l.db.takeCounts()
		require.LessOrEqual(l.t, claims, 10, "the worker gathers")
		f()
	})
}

func TestBusyWorkerSharesItsTransactions(t *testing.T) {
	tier.Slow(t)
	for workers := 1; workers <= 3; workers++ {
		synctest.Test(t, func(t *testing.T) {
			l := newLoadedWorker(t)
			ctx, stop := context.WithCancel(t.Context())
			var running sync.WaitGroup
			for range workers {
				running.Go(func() { _ = l.newWorker().Run(ctx) })
			}
			jobs := l.send(ctx, time.Second)
			l.db.takeCounts()
			counted := l.send(ctx, 2*time.Second)
			claims, completions := l.db.takeCounts()
			assert.Less(t, claims, workers*counted/10, "claims of %d workers", workers)
			assert.Less(t, completions, workers*counted/8, "completions of %d workers", workers)

			time.Sleep(2 * roundTime)
			stop()
			running.Wait()
			assert.Len(t, l.delays, jobs+counted)
			assert.LessOrEqual(t, slices.Max(l.delays), roundTime)
			for id, ended := range l.endedAt {
				assert.WithinRange(t, l.db.completionOf(id), ended, ended.Add(roundTime))
			}
		})
	}
}

func TestWorkerThatIsNoLongerBusyStartsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoadedWorker(t)
		_ = during(t, l.worker, func() {
			l.send(t.Context(), time.Second)
			time.Sleep(4 * roundTime)
			for range 20 {
				job, err := l.load.Record(t.Context(), l.db, 0, nil)
				require.NoError(t, err)
				synctest.Wait()
				assert.Equal(t, time.Now(), l.db.completionOf(job.ID))
				time.Sleep(loadGap)
			}
		})
	})
}

// Senders that wait for their jobs gain nothing from a pause.
func TestPausesDoNotSlowAChainDown(t *testing.T) {
	tier.Slow(t)
	for _, senders := range []int{1, 8, 40} {
		synctest.Test(t, func(t *testing.T) {
			const links, linkTime = 150, 2 * time.Millisecond
			db := memory.New()
			link := occurrence.Define[int]("link", occurrence.JobOptions{Concurrency: 100})
			w := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{Concurrency: 100})
			var chains sync.WaitGroup
			link.Handle(w, func(ctx context.Context, left int, _ occurrence.Claimed) error {
				time.Sleep(linkTime)
				if left == 0 {
					chains.Done()
					return nil
				}
				_, err := link.Record(ctx, db, left-1, nil)
				return err
			})
			_ = during(t, w, func() {
				began := time.Now()
				chains.Add(senders)
				for range senders {
					_, err := link.Record(t.Context(), db, links-1, nil)
					require.NoError(t, err)
					time.Sleep(linkTime / time.Duration(senders))
				}
				chains.Wait()
				// The scheduler decides how many claims the senders need, and so how many pauses are tried: ten at most.
				assert.Less(t, time.Since(began), links*linkTime*14/10, "%d senders", senders)
			})
		})
	}
}

// askAndWait records jobs one after another. It waits for the completion of each, and looks for that every millisecond.
func (l *loadedWorker) askAndWait(jobs int) (each time.Duration) {
	began := time.Now()
	for range jobs {
		id := time.Now().String()
		_, err := l.load.Record(l.t.Context(), l.db, 0, &occurrence.RecordOptions{ID: id})
		require.NoError(l.t, err)
		for state := occurrence.Waiting; state != occurrence.Completed; {
			time.Sleep(time.Millisecond)
			status, err := l.load.Ref(id).Read(l.t.Context(), l.db)
			require.NoError(l.t, err)
			state = status.State
		}
	}
	return time.Since(began) / time.Duration(jobs)
}

func TestPausesDoNotSlowDownASenderThatWaitsForCompletions(t *testing.T) {
	tier.Slow(t)
	for _, loadBefore := range []time.Duration{0, 500 * time.Millisecond} {
		for workers := 1; workers <= 3; workers++ {
			synctest.Test(t, func(t *testing.T) {
				l := newLoadedWorker(t)
				var running sync.WaitGroup
				t.Cleanup(running.Wait)
				for range workers {
					running.Go(func() { _ = l.newWorker().Run(t.Context()) })
				}
				l.send(t.Context(), loadBefore)
				// The scheduler decides which worker gets a job, and so how many rounds pass until all have stopped gathering.
				assert.Less(t, l.askAndWait(100), roundTime/2, "at first, with %d workers", workers)
				assert.Less(t, l.askAndWait(200), 3*time.Millisecond, "%d workers, after a load of %v", workers, loadBefore)
			})
		}
	}
}

// A job whose recording transaction was slow is old when a claim first sees it.
func TestBusyWorkerAllowsForSlowRecording(t *testing.T) {
	tier.Slow(t)
	for name, age := range map[string]func(number uint64) time.Duration{
		"all":    func(uint64) time.Duration { return 100 * time.Millisecond },
		"most":   func(number uint64) time.Duration { return time.Duration(min(number%13, 1)) * 100 * time.Millisecond },
		"uneven": func(number uint64) time.Duration { return time.Duration(number*73%199) * time.Millisecond },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newLoadedWorker(t)
				var isFast atomic.Bool
				l.db.claim = func(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
					claimed, err := l.db.Store.ClaimOccurrences(ctx, req)
					for i := 0; i < len(claimed) && !isFast.Load(); i++ {
						claimed[i].RecordedAt = claimed[i].RecordedAt.Add(-age(claimed[i].Number))
						claimed[i].NotBefore = time.Time{}
					}
					return claimed, err
				}
				_ = during(t, l.worker, func() {
					jobs := l.send(t.Context(), 2*time.Second)
					claims, _ := l.db.takeCounts()
					assert.Less(t, claims, jobs/3)

					isFast.Store(true)
					l.askAndWait(80)
					assert.Less(t, l.askAndWait(100), 3*time.Millisecond, "the worker has forgotten the age")
				})
			})
		})
	}
}

func TestWrapperThatAsksForFewerJobsLeavesNoneForTheNextRound(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoadedWorker(t)
		l.db.claim = func(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
			req.Max = min(req.Max, 8)
			return l.db.Store.ClaimOccurrences(ctx, req)
		}
		_ = during(t, l.worker, func() {
			jobs := l.send(t.Context(), 2*time.Second)
			claims, _ := l.db.takeCounts()
			assert.Less(t, claims, jobs/3)
		})
		assert.LessOrEqual(t, slices.Max(l.delays), roundTime)
	})
}

// The report of the last claim says nothing about the jobs of the one before.
func TestLastAttemptDoesNotWaitBehindAWrapperThatClaimsTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoadedWorker(t)
		l.db.claim = func(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
			urgent := req
			urgent.Triggers = []string{"urgent"}
			urgent.Wait = 0
			first, err := l.db.Store.ClaimOccurrences(ctx, urgent)
			if err != nil {
				return nil, err
			}
			req.Max -= len(first)
			second, err := l.db.Store.ClaimOccurrences(ctx, req)
			return append(first, second...), err
		}
		job := occurrence.Define[int]("urgent", occurrence.JobOptions{Attempts: 1})
		ran := make(chan struct{}, 1)
		job.Handle(l.worker, func(context.Context, int, occurrence.Claimed) error {
			ran <- struct{}{}
			return nil
		})
		l.underLoad(func() {
			recorded, err := job.Record(t.Context(), l.db, 0, nil)
			require.NoError(t, err)
			<-ran
			synctest.Wait()
			assert.NotZero(t, l.db.completionOf(recorded.ID))
		})
	})
}

func TestGatheringHoldsUpNoBacklog(t *testing.T) {
	tier.Slow(t)
	const jobs, jobTime = 40, time.Millisecond
	for name, c := range map[string]struct {
		options  occurrence.JobOptions
		orderKey string
		delay    time.Duration
		fails    bool // and is compensated for
		takes    time.Duration
	}{
		"one place":                  {options: occurrence.JobOptions{Concurrency: 1}, takes: jobs * jobTime},
		"few places":                 {options: occurrence.JobOptions{Concurrency: 4}, takes: jobs / 4 * jobTime},
		"order key":                  {orderKey: "a", takes: jobs * jobTime},
		"delayed with order key":     {orderKey: "a", delay: jobTime, takes: (jobs + 1) * jobTime},
		"compensated with order key": {options: occurrence.JobOptions{Attempts: 1}, orderKey: "a", fails: true, takes: jobs*jobTime + roundTime},
		"rate limit":                 {options: occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: 5 * jobTime}}, takes: jobs * 5 * jobTime},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newLoadedWorker(t)
				limited := occurrence.Define[int]("limited", c.options)
				var backlog sync.WaitGroup
				work := func() error {
					time.Sleep(jobTime)
					backlog.Done()
					return nil
				}
				if c.fails {
					limited.Handle(l.worker, func(context.Context, int, occurrence.Claimed) error { return errors.New("no") })
					limited.OnGiveUp(l.worker, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error { return work() })
				} else {
					limited.Handle(l.worker, func(context.Context, int, occurrence.Claimed) error { return work() })
				}
				l.underLoad(func() {
					began := time.Now()
					backlog.Add(jobs)
					for n := range jobs {
						_, err := limited.Record(t.Context(), l.db, n, &occurrence.RecordOptions{OrderKey: c.orderKey, Delay: c.delay})
						require.NoError(t, err)
					}
					backlog.Wait()
					assert.LessOrEqual(t, time.Since(began), roundTime+c.takes)
				})
			})
		})
	}
}

func TestGatheringHoldsUpNoFlowThatIsAwaited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoadedWorker(t)
		child := flow.Define[int, int]("child", flow.Options{})
		child.Handle(l.worker, func(_ *flow.Run, n int) (int, error) { return n + 1, nil })
		parent := flow.Define[int, int]("parent", flow.Options{})
		parent.Handle(l.worker, func(f *flow.Run, n int) (int, error) {
			started, err := child.StartChild(f, "child", n)
			if err != nil {
				return 0, err
			}
			return started.Wait(f, "result")
		})
		l.underLoad(func() {
			for n := range 10 {
				began := time.Now()
				started, err := parent.Start(t.Context(), l.db, n, nil)
				require.NoError(t, err)
				result, err := started.Wait(t.Context(), l.db)
				require.NoError(t, err)
				assert.Equal(t, n+1, result)
				assert.Zero(t, time.Since(began))
				time.Sleep(7 * time.Millisecond)
			}
		})
	})
}

// If the process died while such an outcome waited, more would be lost than one run.
func TestOnlyPlainCompletionsWait(t *testing.T) {
	for name, c := range map[string]struct {
		options  occurrence.JobOptions
		orderKey string
		result   error
		state    occurrence.State // directly after the handler
	}{
		"plain":        {state: occurrence.InProgress},
		"last attempt": {options: occurrence.JobOptions{Attempts: 1}, state: occurrence.Completed},
		"order key":    {orderKey: "a", state: occurrence.Completed},
		"failure":      {result: errors.New("no"), state: occurrence.Waiting},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := newLoadedWorker(t)
				job := occurrence.Define[int]("job", c.options)
				ran := make(chan struct{}, 1)
				job.Handle(l.worker, func(context.Context, int, occurrence.Claimed) error {
					ran <- struct{}{}
					return c.result
				})
				l.underLoad(func() {
					_, err := job.Record(t.Context(), l.db, 0, &occurrence.RecordOptions{ID: "a", OrderKey: c.orderKey})
					require.NoError(t, err)
					<-ran
					synctest.Wait()
					status, err := job.Ref("a").Read(t.Context(), l.db)
					require.NoError(t, err)
					assert.Equal(t, c.state, status.State)
				})
			})
		})
	}
}

func TestStopStoresTheGatheredCompletions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := newLoadedWorker(t)
		var stoppedAt time.Time
		l.underLoad(func() { stoppedAt = time.Now() })
		assert.Less(t, time.Since(stoppedAt), roundTime/2)
		for id := range l.endedAt {
			assert.NotZero(t, l.db.completionOf(id))
		}
	})
}

// A test of a user records and waits, and its clock does not move.
func TestWorkerDoesNotPauseWhileTheClockStands(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := newQueue(t)
		var handled atomic.Int64
		w := occurrence.NewWorker(db, scope, occurrence.WorkerOptions{})
		w.Handle("send", func(context.Context, occurrence.Claimed) error {
			handled.Add(1)
			return nil
		})
		_ = during(t, w, func() {
			for n := range 100 {
				record(t, db, fmt.Sprint(n))
				synctest.Wait()
				require.EqualValues(t, n+1, handled.Load())
			}
		})
	})
}

// A steppingClock is a millisecond later each time that it is read.
type steppingClock struct{ steps atomic.Int64 }

func (c *steppingClock) Now() time.Time {
	return time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).Add(time.Duration(c.steps.Add(1)) * time.Millisecond)
}

func TestWorkerDoesNotPauseWhileOnlyTheStoresClockMoves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: &steppingClock{}})
		job := occurrence.Define[int]("job", occurrence.JobOptions{})
		var handled atomic.Int64
		w := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{})
		job.Handle(w, func(context.Context, int, occurrence.Claimed) error {
			handled.Add(1)
			return nil
		})
		_ = during(t, w, func() {
			for n := range 100 {
				_, err := job.Record(t.Context(), db, n, nil)
				require.NoError(t, err)
				synctest.Wait()
				require.EqualValues(t, n+1, handled.Load())
			}
		})
	})
}
