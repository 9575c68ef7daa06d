package relay_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	places    = 20
	quickCall = 100 * time.Millisecond
)

// An outage is a publisher. Its calls are quick if their kind is "mail", or if the outage is over.
type outage struct {
	hangs   float64       // the share of the other calls that never answer
	takes   time.Duration // how long the rest of them take
	timeout time.Duration // of the publisher's own client, or 0
	isOver  atomic.Bool

	running, mails, hooks atomic.Int64 // calls, and published effects

	mu     sync.Mutex
	random *rand.Rand
	calls  map[string]int // by publication
}

// start runs a relay until the test ends. It checks that only real calls count as attempts.
func (o *outage) start(t *testing.T, db relay.Store, options relay.Options) {
	o.random = rand.New(rand.NewPCG(1, 2))
	o.calls = map[string]int{}
	r := relay.New(db, relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		o.mu.Lock()
		o.calls[p.ID]++
		assert.Equal(t, o.calls[p.ID], p.Attempt)
		hangs := o.random.Float64() < o.hangs
		o.mu.Unlock()
		assert.LessOrEqual(t, o.running.Add(1), int64(options.Concurrency))
		defer o.running.Add(-1)
		switch {
		case p.Effect.Kind == "mail":
			time.Sleep(quickCall)
			o.mails.Add(1)
			return nil
		case o.isOver.Load():
			time.Sleep(quickCall)
		case !hangs:
			time.Sleep(o.takes)
		case o.timeout > 0:
			time.Sleep(o.timeout)
			return context.DeadlineExceeded
		default:
			<-ctx.Done()
			return ctx.Err()
		}
		o.hooks.Add(1)
		return nil
	}), options)
	ended := make(chan error)
	go func() { ended <- r.Run(t.Context()) }()
	t.Cleanup(func() {
		assert.ErrorIs(t, <-ended, context.Canceled)
		time.Sleep(time.Minute) // for calls that ignore their context
	})
}

// await waits until a counter has reached a number.
func await(t *testing.T, counter *atomic.Int64, want int, within time.Duration) {
	t.Helper()
	for end := time.Now().Add(within); counter.Load() < int64(want) && time.Now().Before(end); {
		time.Sleep(quickCall)
	}
	require.EqualValues(t, want, counter.Load(), "after %v", within)
}

// commitRuns commits owners that each have effects of these kinds, in this order.
func commitRuns(t *testing.T, db durable.Store, owners int, kinds ...string) {
	for n := range owners {
		var effects []durable.Intent
		for i, kind := range kinds {
			effects = append(effects, durable.Intent{ID: fmt.Sprintf("%03d", i), Kind: kind})
		}
		commit(t, db, fmt.Sprint("run", n), 0, effects...)
	}
}

func TestTroubledKindsDelayNoOthers(t *testing.T) {
	tier.Slow(t)
	const hooks = 300
	for name, c := range map[string]struct {
		kinds  int
		outage *outage
	}{
		"all calls hang":        {1, &outage{hangs: 1}},
		"half of the calls":     {1, &outage{hangs: 0.5, takes: quickCall}},
		"a fifth of the calls":  {1, &outage{hangs: 0.2, takes: quickCall}},
		"timeout of the client": {1, &outage{hangs: 1, timeout: 10 * time.Second}},
		"slow":                  {1, &outage{takes: 20 * time.Second}},
		"a little slow":         {1, &outage{takes: 2 * time.Second}},
		"three kinds":           {3, &outage{hangs: 1}},
		"three kinds in part":   {3, &outage{hangs: 0.5, takes: quickCall}},
		"three slow kinds":      {3, &outage{takes: 20 * time.Second}},
		"more than places":      {30, &outage{hangs: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				for n := range c.kinds {
					kind := fmt.Sprint("hook", n, "-")
					commitOwners(t, db, kind, kind, hooks/c.kinds)
				}
				commitOwners(t, db, "behind", "mail", 10)
				o := c.outage
				o.start(t, db, relay.Options{Concurrency: places})
				switch {
				case c.kinds > places: // it takes some rounds until each kind has had a call
					time.Sleep(6 * relay.DefaultTimeout)
				case c.kinds > 1: // one call of each kind shows that it hangs
					time.Sleep(relay.DefaultTimeout)
				}
				await(t, &o.mails, 10, time.Second)

				for n := range 5 {
					time.Sleep(time.Duration(c.kinds%7) * 4700 * time.Millisecond)
					commitOwners(t, db, fmt.Sprint("later", n, "-"), "mail", 3)
					await(t, &o.mails, 13+3*n, time.Second)
				}

				assert.Less(t, o.hooks.Load(), int64(hooks), "the backlog was there all the time")
				o.isOver.Store(true)
				await(t, &o.hooks, hooks, relay.DefaultTimeout+10*time.Second)
				verified(t, db)
			})
		})
	}
}

// Nothing has failed yet, so only the free places help.
func TestKindThatBeginsToHangDelaysNoOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		o := &outage{hangs: 1}
		o.start(t, db, relay.Options{Concurrency: places})
		commitOwners(t, db, "first", "mail", 1)
		await(t, &o.mails, 1, time.Second)
		time.Sleep(time.Hour)
		require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) error {
			for n := range 100 { // one claim finds them all
				_, err := tx.CommitOwner(ctx, durable.Commit{
					Owner: fmt.Sprint("order", n), Create: true, Inbox: durable.Inbox{ID: "m"}, State: durable.Append(payload("event")),
					Effects: []durable.Intent{{ID: "e", Kind: "hook", Payload: payload("hook")}},
				})
				require.NoError(t, err)
			}
			return nil
		}))
		time.Sleep(time.Second)
		assert.EqualValues(t, places*9/10, o.running.Load())
		commitOwners(t, db, "later", "mail", 5)
		await(t, &o.mails, 6, time.Second)
	})
}

// The owners are claimed for their mail. They must not take their hooks into the free places.
func TestOwnersOfSeveralKindsKeepTheirOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commitRuns(t, db, 60, "mail", "hook", "mail")
		o := &outage{hangs: 1}
		o.start(t, db, relay.Options{Concurrency: places})
		await(t, &o.mails, 60, 10*time.Second)
		time.Sleep(time.Minute)
		assert.Equal(t, map[string]durable.Outcome{"000": durable.Applied}, outcomes(t, db, "run59"))
		o.isOver.Store(true)
		await(t, &o.mails, 120, relay.DefaultTimeout+5*time.Second)
	})
}

func TestOwnersWithManySlowEffectsGiveUpTheirPlaces(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commitRuns(t, db, 4, slices.Repeat([]string{"hook"}, 50)...)
		o := &outage{takes: 2 * time.Second}
		o.start(t, db, relay.Options{Concurrency: 4})
		time.Sleep(time.Second)
		commitOwners(t, db, "later", "mail", 1)
		await(t, &o.mails, 1, 5*time.Second)
		await(t, &o.hooks, 200, 110*time.Second)
	})
}

func TestNoKindStarves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commitOwners(t, db, "order", "hook", 100)
		o := &outage{takes: 4 * time.Second}
		o.start(t, db, relay.Options{Concurrency: 4})
		await(t, &o.hooks, 3, 5*time.Second) // one place is the reserve
		commitOwners(t, db, "flood", "mail", 600)
		time.Sleep(5 * time.Second)
		hooks := o.hooks.Load()
		mails := o.mails.Load()
		time.Sleep(12 * time.Second)
		assert.GreaterOrEqual(t, o.hooks.Load()-hooks, int64(2))
		assert.GreaterOrEqual(t, o.mails.Load()-mails, int64(200), "two places' worth")
	})
}

func TestFewPlaces(t *testing.T) {
	for concurrency, within := range map[int]time.Duration{1: relay.DefaultTimeout, 2: 2 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			commitOwners(t, db, "order", "hook", 50)
			o := &outage{hangs: 1}
			o.start(t, db, relay.Options{Concurrency: concurrency})
			time.Sleep(relay.DefaultTimeout + 5*time.Second)
			commitOwners(t, db, "later", "mail", 10)
			await(t, &o.mails, 10, within)
		})
	}
}

func TestKindKeepsAllPlacesIfItHoldsUpNobody(t *testing.T) {
	for name, c := range map[string]struct {
		kinds  []string
		outage *outage
	}{
		"the relay's only kind": {[]string{"hook"}, &outage{hangs: 1, timeout: 5 * time.Second}},
		"quick failures":        {nil, &outage{hangs: 1, timeout: 2 * time.Second}},
		"slow calls":            {nil, &outage{takes: 5 * time.Second}},
	} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			commitOwners(t, db, "order", "hook", 100)
			c.outage.start(t, db, relay.Options{Concurrency: places, Kinds: c.kinds})
			time.Sleep(11 * time.Second)
			assert.EqualValues(t, places, c.outage.running.Load(), name)
		})
	}
}

// A claimCounter counts the owners that a store leases.
type claimCounter struct {
	relay.Store
	ignoresLimits bool // as a store that was written before there were any
	owners        atomic.Int64
}

func (s *claimCounter) ClaimEffects(ctx context.Context, req relay.ClaimEffects) ([]relay.Claimed, error) {
	if s.ignoresLimits {
		req.KindLimits = nil
	}
	claimed, err := s.Store.ClaimEffects(ctx, req)
	s.owners.Add(int64(len(claimed)))
	return claimed, err
}

func TestOwnersWithoutRoomAreNotClaimed(t *testing.T) {
	for _, ignoresLimits := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			commitOwners(t, db, "order", "hook", 200)
			counter := &claimCounter{Store: adapter.Of(db), ignoresLimits: ignoresLimits}
			o := &outage{hangs: 1}
			o.start(t, counter, relay.Options{Concurrency: places})
			time.Sleep(3*relay.DefaultTimeout - time.Second)
			assert.LessOrEqual(t, counter.owners.Load(), int64(3*places))
			assert.GreaterOrEqual(t, o.running.Load(), int64(places*3/4))
		})
	}
}
