package occurrence_test

import (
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

	mu       sync.Mutex
	running  map[string]int
	started  map[string]int
	claims   []occurrence.ClaimOccurrences
	warnings []string
}

const hangs = 100 * time.Hour

func crowdKind(name string) *occurrence.Job[time.Duration] {
	return occurrence.Define[time.Duration](name, occurrence.JobOptions{Concurrency: 100})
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
	c.mu.Unlock()
	waiting, cancel := context.WithTimeout(ctx, length)
	defer cancel()
	<-waiting.Done()
	c.mu.Lock()
	defer c.mu.Unlock()
	c.running[job.Trigger]--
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
	for range jobs {
		_, err := crowdKind(kind).Record(c.t.Context(), c, length, nil)
		require.NoError(c.t, err)
	}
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

func TestKindsThatHoldNoPlaceGetAnExtraOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 0, "hook", "export", "payout")
		c.add("hook", 40, hangs)
		c.add("export", 20, hangs)
		c.run(func() {
			c.expectRunning(1900*time.Millisecond, map[string]int{"hook": 32}, "before two seconds")
			c.expectRunning(200*time.Millisecond, map[string]int{"hook": 32, "export": 1}, "after them")
			time.Sleep(time.Minute)
			c.add("payout", 20, time.Millisecond)
			c.after(1100*time.Millisecond, func() {
				assert.Equal(t, map[string]int{"hook": 32, "export": 1, "payout": 20}, c.started, "one payout follows the other")
				assert.Empty(t, c.warnings)
			})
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

func TestThereAreEightExtraPlaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		kinds := strings.Fields("a b c d e f g h i j")
		c := newCrowd(t, 0, append(kinds, "hook")...)
		c.add("hook", 32, hangs)
		for _, kind := range kinds {
			c.add(kind, 2, hangs)
		}
		c.run(func() {
			c.expectRunning(time.Minute, map[string]int{"hook": 32, "a": 1, "b": 1, "c": 1, "d": 1, "e": 1, "f": 1, "g": 1, "h": 1}, "after a minute")
			c.after(0, func() {
				require.Len(t, c.warnings, 1)
				assert.Contains(t, c.warnings[0], "trigger=hook places=32")
			})
		})
	})
}

func TestFreedPlaceGoesToAnyKindAndClosesTheExtraOnesIfItStaysFree(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 0, "hook", "export", "payout")
		c.add("hook", 1, 10300*time.Millisecond)
		c.add("hook", 1, 20*time.Second)
		c.add("hook", 31, hangs)
		c.add("export", 1, 11*time.Second)
		c.run(func() {
			c.expectRunning(10*time.Second, map[string]int{"hook": 32, "export": 1}, "at first")
			c.after(320*time.Millisecond, func() { assert.Equal(t, 33, c.started["hook"], "the export keeps no ordinary place") })
			c.expectRunning(15*time.Second, map[string]int{"hook": 31}, "while a place is free")
			c.add("hook", 1, hangs)
			c.add("payout", 1, hangs)
			c.expectRunning(1900*time.Millisecond, map[string]int{"hook": 32}, "while they are closed")
			c.expectRunning(time.Second, map[string]int{"hook": 32, "payout": 1}, "two seconds after the last place was taken again")
		})
	})
}

func TestBacklogWhoseJobsTimeOutOneAfterAnotherStopsNoOtherKind(t *testing.T) {
	for concurrency, want := range map[int]struct{ payouts, warnings int }{0: {payouts: 5}, occurrence.DefaultConcurrency: {warnings: 1}} {
		synctest.Test(t, func(t *testing.T) {
			c := newCrowd(t, concurrency, "hook", "payout")
			c.run(func() {
				for range occurrence.DefaultConcurrency {
					c.add("hook", 1, 10*time.Second)
					time.Sleep(310 * time.Millisecond)
				}
				c.add("hook", 100, 10*time.Second)
				c.add("payout", 5, time.Millisecond)
				c.after(4*time.Second, func() {
					assert.Equal(t, want.payouts, c.started["payout"])
					assert.Len(t, c.warnings, want.warnings)
				})
			})
		})
	}
}

func TestKindWithoutALimitLeavesPlacesOfALargeWorkerToOtherKinds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 50)
		for _, kind := range []string{"export", "hook", "payout"} {
			occurrence.Define[time.Duration](kind, occurrence.JobOptions{}).Handle(c.worker, c.handle)
		}
		c.run(func() {
			c.add("hook", 30, time.Minute)
			c.add("export", 30, time.Minute)
			c.expectRunning(time.Second, map[string]int{"hook": 30, "export": 20}, "two kinds can fill the worker")
			time.Sleep(5 * time.Minute)
			c.add("hook", 100, hangs)
			c.expectRunning(time.Second, map[string]int{"hook": 48}, "one kind can't")
			c.add("export", 5, hangs)
			c.add("payout", 5, time.Millisecond)
			c.expectRunning(5*time.Second, map[string]int{"hook": 48, "export": 1}, "beside the kind that hangs")
			c.after(0, func() { assert.Equal(t, 5, c.started["payout"]) })
		})
	})
}

func TestShortJobsBesideThoseThatHangCauseFewExtraClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCrowd(t, 0, "hook", "payout")
		c.add("hook", 31, hangs)
		c.add("hook", 400, 10*time.Millisecond)
		c.run(func() { time.Sleep(4 * time.Second) })
		extra := slices.DeleteFunc(c.claims, func(claim occurrence.ClaimOccurrences) bool { return len(claim.Triggers) > 1 })
		assert.NotEmpty(t, extra)
		assert.Less(t, len(extra), 50, "beside some hundred ordinary ones")
	})
}

func TestWorkerClaimsNoExtraPlaceWithoutNeed(t *testing.T) {
	for name, load := range map[string]struct {
		kinds  []string
		jobs   int
		length time.Duration
	}{
		"short jobs": {[]string{"hook", "payout"}, 200, 1500 * time.Millisecond},
		"one kind":   {[]string{"hook"}, 40, hangs},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newCrowd(t, 0, load.kinds...)
				c.add("hook", load.jobs, load.length)
				c.run(func() {
					c.after(time.Minute, func() { assert.Empty(t, c.warnings) })
				})
				for _, claim := range c.claims {
					require.Equal(t, load.kinds, claim.Triggers)
				}
			})
		})
	}
}

func TestFlowsAndCompensationsGetExtraPlaces(t *testing.T) {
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
