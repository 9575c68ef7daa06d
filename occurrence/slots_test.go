package occurrence_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A crowd is a worker whose jobs run for as long as their payloads say. It is also the worker's store and its log.
type crowd struct {
	store.Wrapper
	t      *testing.T
	worker *occurrence.Worker

	mu        sync.Mutex
	running   map[string]int
	started   map[string]int
	all, peak int // of running handlers
	claims    []occurrence.ClaimOccurrences
	warnings  []string
}

const hangs = 100 * time.Hour

func crowdKind(name string) *occurrence.Job[time.Duration] {
	return occurrence.Define[time.Duration](name, occurrence.JobOptions{})
}

func newCrowd(t *testing.T, concurrency int, kinds ...string) *crowd {
	c := &crowd{Wrapper: store.Wrap(memory.New()), t: t, running: map[string]int{}, started: map[string]int{}}
	c.worker = occurrence.NewWorker(c, countersign.DefaultScope(), occurrence.WorkerOptions{
		Concurrency: concurrency, Timeout: 2 * hangs, Lease: occurrence.MaxLease,
		Logger: slog.New(slog.NewTextHandler(c, &slog.HandlerOptions{Level: slog.LevelWarn})),
	})
	for _, name := range kinds {
		crowdKind(name).Handle(c.worker, c.handle)
	}
	return c
}

func (c *crowd) handle(ctx context.Context, length time.Duration, job occurrence.Claimed) error {
	c.mu.Lock()
	c.running[job.Trigger]++
	c.started[job.Trigger]++
	c.all++
	c.peak = max(c.peak, c.all)
	c.mu.Unlock()
	waiting, cancel := context.WithTimeout(ctx, length)
	defer cancel()
	<-waiting.Done()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running[job.Trigger]--
	c.all--
	if c.running[job.Trigger] == 0 {
		delete(c.running, job.Trigger)
	}
	return ctx.Err()
}

func (c *crowd) ClaimOccurrences(ctx context.Context, req occurrence.ClaimOccurrences) ([]occurrence.Claimed, error) {
	c.mu.Lock()
	c.claims = append(c.claims, req)
	c.mu.Unlock()
	return c.Wrapper.ClaimOccurrences(ctx, req)
}

func (c *crowd) Write(line []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.warnings = append(c.warnings, string(line))
	return len(line), nil
}

func (c *crowd) add(kind string, jobs int, length time.Duration) {
	_, err := crowdKind(kind).RecordAll(c.t.Context(), c, slices.Repeat([]time.Duration{length}, jobs), nil)
	require.NoError(c.t, err)
}

// after lets time pass, and calls check while the worker is at rest.
func (c *crowd) after(d time.Duration, check func()) {
	time.Sleep(d)
	synctest.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	check()
}

func (c *crowd) expectRunning(d time.Duration, want map[string]int, when string) {
	c.t.Helper()
	c.after(d, func() { assert.Equal(c.t, want, c.running, when) })
}

func (c *crowd) run(f func()) {
	require.ErrorIs(c.t, during(c.t, c.worker, f), context.Canceled)
}

// backlogs are the lengths of the handlers of a backlog. The quick ones never end at the instant of a spare claim.
// Otherwise the scheduler would decide how many slots that claim finds free, and so which kind waits for a later one.
var backlogs = map[string]time.Duration{"quick": 193 * time.Millisecond, "slow": 3 * time.Second, "hung": hangs}

// duringEachBacklog calls f while a worker of each size works off each sort of backlog of the kind "letter".
func duringEachBacklog(t *testing.T, otherKinds []string, f func(t *testing.T, c *crowd, length time.Duration)) {
	for _, concurrency := range []int{0, 100} {
		for name, length := range backlogs {
			t.Run(fmt.Sprint(name, concurrency), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := newCrowd(t, concurrency, append([]string{"letter"}, otherKinds...)...)
					jobs := 200
					if length < time.Second {
						jobs = 1_200
					}
					c.add("letter", jobs, length)
					c.run(func() {
						time.Sleep(450 * time.Millisecond)
						f(t, c, length)
						c.after(0, func() {
							assert.Less(t, c.started["letter"], jobs, "the backlog has lasted")
							assert.LessOrEqual(t, c.peak, cmp.Or(concurrency, 40))
						})
					})
				})
			})
		}
	}
}

func TestAnotherKindStartsDuringABacklog(t *testing.T) {
	duringEachBacklog(t, []string{"reset"}, func(t *testing.T, c *crowd, _ time.Duration) {
		c.add("reset", 1, time.Millisecond)
		c.after(900*time.Millisecond, func() {
			assert.Equal(t, 1, c.started["reset"])
			assert.Empty(t, c.warnings)
		})
	})
}

func TestSteadyStreamKeepsUpDuringABacklog(t *testing.T) {
	duringEachBacklog(t, []string{"reset"}, func(t *testing.T, c *crowd, _ time.Duration) {
		for range 30 {
			c.add("reset", 1, 60*time.Millisecond)
			time.Sleep(25 * time.Millisecond)
		}
		c.after(600*time.Millisecond, func() { assert.Equal(t, 30, c.started["reset"]) })
	})
}

func TestKindKeepsItsRateDuringABacklog(t *testing.T) {
	duringEachBacklog(t, []string{"reset"}, func(t *testing.T, c *crowd, _ time.Duration) {
		rate := occurrence.RateLimit{Count: 20, Period: time.Second}
		require.NoError(t, crowdKind("reset").Configure(t.Context(), c, occurrence.ConfigureTrigger{RateLimit: rate}))
		c.add("reset", 16, time.Millisecond)
		c.after(1300*time.Millisecond, func() { assert.Equal(t, 16, c.started["reset"]) })
	})
}

func TestSecondBacklogHidesNoThirdKind(t *testing.T) {
	for name, second := range backlogs {
		t.Run(name, func(t *testing.T) {
			duringEachBacklog(t, []string{"export", "reset"}, func(t *testing.T, c *crowd, _ time.Duration) {
				c.add("export", 100, second)
				time.Sleep(450 * time.Millisecond)
				c.add("reset", 1, time.Millisecond)
				c.after(900*time.Millisecond, func() { assert.Equal(t, 1, c.started["reset"]) })
			})
		})
	}
}

func TestTwoBacklogsStopNoKindWithALongJob(t *testing.T) {
	duringEachBacklog(t, []string{"export", "report", "a", "b", "c"}, func(t *testing.T, c *crowd, _ time.Duration) {
		c.add("report", 1, hangs)
		c.add("export", 100, time.Second)
		time.Sleep(450 * time.Millisecond)
		c.add("report", 1, time.Millisecond)
		c.after(900*time.Millisecond, func() { assert.Equal(t, 2, c.started["report"]) })
	})
}

func TestKindThatIsAloneUsesAllButTheSpareSlots(t *testing.T) {
	for _, want := range []struct{ concurrency, kinds, slots int }{
		{0, 1, 32}, {0, 2, 32}, {8, 2, 8}, {32, 2, 32}, {33, 5, 32}, {40, 2, 39}, {100, 1, 100}, {100, 2, 96}, {100, 20, 92},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCrowd(t, want.concurrency, strings.Fields("a b c d e f g h i j k l m n o p q r s t")[:want.kinds]...)
			c.add("a", 5*want.slots, 400*time.Millisecond)
			c.run(func() { time.Sleep(5 * time.Second) })
			assert.Equal(t, want.slots, c.peak, "%+v", want)
			assert.Less(t, len(c.claims), 30, "%+v", want)
			assert.Empty(t, c.warnings, "%+v", want)
		})
	}
}

func TestKindWithALongJobStillGetsSpareSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 100, "export", "hook")
		c.add("export", 10, hangs)
		c.add("hook", 200, hangs)
		c.run(func() {
			c.expectRunning(time.Minute, map[string]int{"export": 10, "hook": 86}, "at first")
			c.add("export", 1, hangs)
			c.expectRunning(time.Second, map[string]int{"export": 11, "hook": 86}, "after a second")
		})
	})
}

func TestSpareClaimsKeepTheDefinitionsAndGiveTheirJobsBackAtAStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 0, "hook", "export", "payout")
		c.add("hook", 40, hangs)
		c.add("export", 20, hangs)
		c.run(func() {
			c.expectRunning(300*time.Millisecond, map[string]int{"hook": 32}, "a burst keeps its order")
			c.expectRunning(time.Second, map[string]int{"hook": 32, "export": 7}, "one slot is kept for payouts")
		})
		first := c.claims[0]
		for _, claim := range c.claims {
			require.NotEmpty(t, claim.Triggers)
			require.Equal(t, first.Definitions, claim.Definitions)
			require.Equal(t, first.Limits, claim.Limits)
		}
		page, err := c.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: countersign.DefaultScope(), Trigger: "export"})
		require.NoError(t, err)
		for _, job := range page.Occurrences {
			assert.Equal(t, occurrence.Waiting, job.State, "after the stop")
			assert.Zero(t, job.Attempt)
		}
	})
}

func TestThereAreEightSpareSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kinds := strings.Fields("a b c d e f g h i j")
		c := newCrowd(t, 0, append(kinds, "hook")...)
		c.add("hook", 32, hangs)
		for _, kind := range kinds {
			c.add(kind, 2, hangs)
		}
		c.run(func() {
			c.expectRunning(time.Minute, map[string]int{"hook": 32, "a": 2, "b": 2, "c": 1, "d": 1, "e": 1, "f": 1}, "after a minute")
			c.after(0, func() {
				require.Len(t, c.warnings, 1)
				assert.Contains(t, c.warnings[0], "trigger=hook places=32")
			})
		})
	})
}

func TestWorkerThatKeepsUpMakesNoSpareClaim(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 0, "hook", "payout")
		c.run(func() {
			for range 50 {
				c.add("hook", 10, 100*time.Millisecond)
				time.Sleep(100 * time.Millisecond)
			}
			time.Sleep(10 * time.Minute)
		})
		for _, claim := range c.claims {
			require.Len(t, claim.Triggers, 2)
		}
	})
}

func TestSmallWorkerKeepsTheOrderOfItsKinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 1, "first", "second")
		c.add("first", 50, 100*time.Millisecond)
		c.add("second", 1, time.Millisecond)
		c.run(func() {
			c.after(4950*time.Millisecond, func() { assert.Equal(t, map[string]int{"first": 50}, c.started) })
		})
	})
}

func TestChildrenOfAFlowStopNoOtherKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 0, "reset")
		letter := flow.Define[int, int]("letter", flow.Options{})
		letter.Handle(c.worker, func(f *flow.Run, n int) (int, error) {
			return flow.Step(f, "send", func(ctx context.Context, _ string) (int, error) {
				return n, c.handle(ctx, time.Second, occurrence.Claimed{Trigger: "letter"})
			})
		})
		campaign := flow.Define[int, int]("campaign", flow.Options{})
		campaign.Handle(c.worker, func(f *flow.Run, n int) (int, error) {
			keys := make([]int, n)
			for i := range keys {
				keys[i] = i
			}
			results, err := flow.All(f, "letters", letter, keys, func(key int) int { return key })
			return len(results), err
		})
		_, err := campaign.Start(t.Context(), c, 300, nil)
		require.NoError(t, err)
		c.run(func() {
			time.Sleep(1500 * time.Millisecond)
			c.add("reset", 1, time.Millisecond)
			c.after(900*time.Millisecond, func() {
				assert.Equal(t, 1, c.started["reset"])
				assert.Equal(t, 32, c.running["letter"])
			})
		})
	})
}

func TestFlowsAndCompensationsGetSpareSlots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 0, "hook")
		c.add("hook", 32, hangs)
		charge := crowdKind("charge")
		charge.Handle(c.worker, func(context.Context, time.Duration, occurrence.Claimed) error {
			return occurrence.Never(errors.New("declined"))
		})
		charge.OnGiveUp(c.worker, func(ctx context.Context, length time.Duration, job occurrence.Claimed, _ occurrence.Occurrence) error {
			return c.handle(ctx, length, job)
		})
		c.add("charge", 1, hangs)
		payout := flow.Define[int, string]("payout", flow.Options{})
		payout.Handle(c.worker, func(f *flow.Run, amount int) (string, error) {
			return fmt.Sprint("paid ", amount), flow.Sleep(f, "cool off", time.Second)
		})
		ref, err := payout.Start(t.Context(), c, 5, nil)
		require.NoError(t, err)
		c.run(func() {
			c.expectRunning(5*time.Second, map[string]int{"hook": 32, "charge:give-up": 1}, "after five seconds")
			result, _, err := ref.Result(t.Context(), c)
			require.NoError(t, err)
			assert.Equal(t, "paid 5", result)
		})
	})
}

func TestChosenConcurrencyIsKeptAndWarnsIfAnotherKindWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, occurrence.DefaultConcurrency, "export", "hook", "paused", "payout")
		pause := occurrence.ConfigureTrigger{Trigger: "paused", Pause: true, Operator: "ann"}
		require.NoError(t, occurrence.Configure(t.Context(), c, pause))
		c.add("paused", 1, hangs)
		c.add("export", 2, hangs)
		c.add("hook", 40, hangs)
		c.run(func() {
			c.after(time.Minute, func() { assert.Empty(t, c.warnings, "no other job could start") })
			c.add("payout", 1, hangs)
			c.after(9*time.Minute, func() {
				require.Len(t, c.warnings, 1)
				assert.Contains(t, c.warnings[0], "trigger=hook places=30")
			})
			c.after(2*time.Minute, func() { assert.Len(t, c.warnings, 2) })
			c.expectRunning(0, map[string]int{"export": 2, "hook": 30}, "in the end")
		})
	})
}
