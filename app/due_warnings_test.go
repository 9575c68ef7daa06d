package app_test

import (
	"context"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// These tests are about what Service.RunDue says when work stands still.

// A transcript keeps the warnings of all packages.
type transcript struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *transcript) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *transcript) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(l, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

func (l *transcript) count(phrase string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), phrase)
}

const rateAdvice = "a Burst, or set WorkerOptions.RateLimitWait"

// Two kinds with the same options have a worker each.
func TestRunDueWarnsOnceOfARateThatItCannotUse(t *testing.T) {
	type rate = occurrence.RateLimit
	fifty := rate{Count: 50, Period: time.Minute}
	named := func(r rate, perKey bool) []*occurrence.Limit {
		return []*occurrence.Limit{occurrence.NewLimit("provider", occurrence.LimitOptions{RateLimit: r, PerKey: perKey})}
	}
	for name, c := range map[string]struct {
		own          rate
		limits       []*occurrence.Limit
		jobs         int // of each kind
		length, wait time.Duration
		want         int
	}{
		"twenty are left":          {own: fifty, jobs: 21, want: 1},
		"nineteen are left":        {own: fifty, jobs: 20},
		"named limit":              {limits: named(fifty, false), jobs: 30, want: 1},
		"limit per key":            {limits: named(fifty, true), jobs: 30, want: 1},
		"burst":                    {own: rate{Count: 50, Period: time.Minute, Burst: 5}, jobs: 30},
		"burst of one":             {own: rate{Count: 50, Period: time.Minute, Burst: 1}, jobs: 30, want: 1},
		"wait":                     {own: fifty, jobs: 30, wait: 2 * time.Second},
		"one a second":             {own: rate{Count: 1, Period: time.Second}, jobs: 80},
		"one a minute":             {own: rate{Count: 1, Period: time.Minute}, jobs: 30},
		"slower quota":             {own: fifty, limits: named(rate{Count: 6, Period: time.Hour}, false), jobs: 30},
		"slower quota with bursts": {own: fifty, limits: named(rate{Count: 6, Period: time.Hour, Burst: 6}, false), jobs: 30},
		"slow jobs use the rate":   {own: fifty, jobs: 80, length: 400 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, db *memory.Store) {
				var log transcript
				service := app.New(db, app.Options{Logger: log.logger(), Worker: occurrence.WorkerOptions{RateLimitWait: c.wait}})
				for i, w := range []*occurrence.Worker{service.Worker, service.NewWorker(occurrence.WorkerOptions{})} {
					kind := occurrence.Define[time.Duration]("sms"+strconv.Itoa(i), occurrence.JobOptions{RateLimit: c.own, Limits: c.limits})
					kind.Handle(w, doChore)
					recordChores(t, db, kind, "", c.jobs, c.length)
				}
				everyMinute(t, db, service, 1)
				assert.Equal(t, c.want, log.count(rateAdvice))
				assert.Equal(t, c.want, log.count("\n"))
			})
		})
	}
}

// No kind has twenty jobs. The store's clock stands still.
func TestJobsThatShareARateCountTogether(t *testing.T) {
	db, _ := newStoreWithClock(t)
	var log transcript
	service := app.New(db, app.Options{Logger: log.logger()})
	limit := occurrence.NewLimit("provider", occurrence.LimitOptions{RateLimit: occurrence.RateLimit{Count: 2, Period: time.Minute}})
	for _, name := range []string{"sms", "call"} {
		kind := occurrence.Define[time.Duration](name, occurrence.JobOptions{Limits: []*occurrence.Limit{limit}})
		kind.Handle(service.Worker, doChore)
		require.NoError(t, recordMany(t.Context(), db, kind, 11))
	}
	require.NoError(t, service.RunDue(t.Context()))
	assert.Equal(t, 1, log.count(rateAdvice))
}

// sendEffect gives an owner one effect.
func sendEffect(t *testing.T, db store.Backend) {
	machine := durable.Machine[int, int, int]{
		Version: 1,
		Decide: func(int, int) (durable.Decision[int], error) {
			return durable.Decision[int]{Events: []int{1}, Effects: []durable.EffectRequest{{Kind: "placed"}}}, nil
		},
		Apply: func(state, _ int) int { return state },
	}
	host := durable.NewHost(db, machine, &durable.HostOptions{Create: true})
	_, err := host.Handle(t.Context(), durable.Grant{Owner: "order"}, durable.Inbox{ID: "place", PublishedNow: true}, 0)
	require.NoError(t, err)
}

// The receiver answers the kind "quick", and hangs at all others.
func TestOnlyAPublicationThatOutlastsAWholeCallFails(t *testing.T) {
	send := func(kinds ...string) func(*testing.T, store.Backend) {
		return func(t *testing.T, db store.Backend) {
			for _, kind := range kinds {
				require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: kind, Key: "order"}))
			}
		}
	}
	sendFromJob := func(t *testing.T, db store.Backend) { recordChores(t, db, chore, "", 1, time.Second) }
	for name, c := range map[string]struct {
		send         func(t *testing.T, db store.Backend)
		attemptLimit int
		isCancelled  bool
		wantFailing  int
	}{
		"message":               {send: send("placed"), wantFailing: 1},
		"message with a limit":  {send: send("placed"), attemptLimit: 1, wantFailing: 1},
		"effect":                {send: sendEffect, wantFailing: 1},
		"effect with a limit":   {send: sendEffect, attemptLimit: 1},
		"second one of its key": {send: send("quick", "placed")},
		"later claim":           {send: sendFromJob},
		"SIGTERM":               {send: send("placed"), isCancelled: true},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, db *memory.Store) {
				var log transcript
				var attempts []int
				publish := relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
					if p.Effect.Kind == "quick" {
						return nil
					}
					attempts = append(attempts, p.Attempt)
					return work(ctx, time.Hour)
				})
				service := app.New(db, app.Options{Logger: log.logger(), Publisher: publish, Relay: relay.Options{AttemptLimit: c.attemptLimit}})
				chore.Handle(service.Worker, func(ctx context.Context, length time.Duration, _ occurrence.Claimed) error {
					return errors.Join(work(ctx, length), relay.Send(ctx, db, relay.Message{Kind: "placed"}))
				})
				c.send(t, db)
				ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
				defer cancel()
				if c.isCancelled {
					time.AfterFunc(time.Second, cancel)
				}
				require.Equal(t, c.isCancelled, service.RunDue(ctx) != nil)

				status, err := ops.Status(t.Context(), db)
				require.NoError(t, err)
				failing := 0
				for _, place := range status {
					failing += place.Failing
					assert.Zero(t, place.Stuck)
					assert.Equal(t, place.Failing > 0, strings.Contains(place.Error, "cut off at the deadline"))
				}
				assert.Equal(t, c.wantFailing, failing)
				assert.Equal(t, c.wantFailing, log.count("subject=effect/"))

				time.Sleep(time.Minute)
				_, err = invoke(t, service, 30*time.Second)
				require.NoError(t, err)
				assert.Equal(t, []int{1, 1 + c.wantFailing}, attempts)
			})
		})
	}
}

// All goroutines wake at the same moment, so the test is repeated for their orders.
func TestSilentStoreIsNoCancellation(t *testing.T) {
	inVirtualTime(t, func(t *testing.T, db *memory.Store) {
		silent := unwellStore{store.Wrap(db), func(ctx context.Context) error { return work(ctx, time.Hour) }}
		service := app.New(silent, app.Options{Logger: quiet})
		chore.Handle(service.Worker, doChore)
		for range 50 {
			_, err := invoke(t, service, 3*time.Second)
			require.ErrorAs(t, err, new(*app.OverrunError))
			require.NotErrorIs(t, err, context.Canceled)
			require.ErrorContains(t, err, "database")
		}
	})
}

// Work can begin in the first 8 of a call's 16 seconds.
func TestRunDueWarnsIfTheStoreWakesTooLate(t *testing.T) {
	for name, c := range map[string]struct {
		wakesAfter time.Duration
		jobs, want int
	}{
		"too late":                {9 * time.Second, 1, 1},
		"in time":                 {7 * time.Second, 1, 0},
		"in time, and idle":       {7 * time.Second, 0, 0},
		"busy until the deadline": {0, 50, 0},
	} {
		t.Run(name, func(t *testing.T) {
			inVirtualTime(t, func(t *testing.T, db *memory.Store) {
				var log transcript
				awakeAt := time.Now().Add(c.wakesAfter)
				sleepy := unwellStore{store.Wrap(db), func(ctx context.Context) error { return work(ctx, time.Until(awakeAt)) }}
				service := app.New(sleepy, app.Options{Logger: log.logger(), Worker: occurrence.WorkerOptions{Concurrency: 1}})
				chore.Handle(service.Worker, doChore)
				recordChores(t, db, chore, "", c.jobs, 2*time.Second)
				_, err := invoke(t, service, 16*time.Second)
				require.NoError(t, err)
				assert.Equal(t, c.want, log.count("RunDue has begun no work"))
			})
		})
	}
}
