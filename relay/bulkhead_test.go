package relay_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// An outage is a publisher whose calls hang, unless their kind is "mail" or the outage is over.
type outage struct {
	timeout                      time.Duration // of the publisher's own client
	isOver                       atomic.Bool
	running, timeouts, published atomic.Int64
	calls                        sync.Map // of each publication, as *atomic.Int64
}

// start runs a relay until the test ends. It checks that only real calls count as attempts.
func (o *outage) start(t *testing.T, db relay.Store, options relay.Options) {
	r := relay.New(db, relay.PublisherFunc(func(ctx context.Context, p relay.Publication) error {
		calls, _ := o.calls.LoadOrStore(p.ID, new(atomic.Int64))
		call := calls.(*atomic.Int64).Add(1)
		assert.EqualValues(t, call, p.Attempt)
		assert.Equal(t, call > 1, p.Repeated)
		if p.Effect.Kind == "mail" || o.isOver.Load() {
			time.Sleep(100 * time.Millisecond)
			o.published.Add(1)
			return nil
		}
		o.running.Add(1)
		defer o.running.Add(-1)
		ctx, cancel := context.WithTimeout(ctx, o.timeout)
		defer cancel()
		<-ctx.Done()
		o.timeouts.Add(1)
		return ctx.Err()
	}), options)
	ended := make(chan error)
	go func() { ended <- r.Run(t.Context()) }()
	t.Cleanup(func() { assert.ErrorIs(t, <-ended, context.Canceled) })
}

// timeoutsUntil returns how many calls time out until so many effects are published in all.
func (o *outage) timeoutsUntil(t *testing.T, published int64) int {
	t.Helper()
	before := o.timeouts.Load()
	require.Eventually(t, func() bool { return o.published.Load() == published }, time.Hour, 100*time.Millisecond)
	return int(o.timeouts.Load() - before)
}

func TestHangingKindsLeaveRoomForOthers(t *testing.T) {
	const places = 20
	const hooks = 300
	for name, c := range map[string]struct {
		kinds   int
		timeout time.Duration
	}{
		"one kind":              {1, time.Hour},
		"three kinds":           {3, time.Hour},
		"timeout of the client": {1, 10 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := memory.New()
				for n := range c.kinds {
					kind := fmt.Sprint("hook", n, "-")
					commitOwners(t, db, kind, kind, hooks/c.kinds)
				}
				commitOwners(t, db, "behind", "mail", 10)
				o := &outage{timeout: c.timeout}
				o.start(t, db, relay.Options{Concurrency: places})
				assert.LessOrEqual(t, o.timeoutsUntil(t, 10), c.kinds*places, "one round of calls shows that a kind hangs")

				for n := range int64(5) {
					time.Sleep(47 * time.Second)
					commit(t, db, fmt.Sprint("later", n), 0, durable.Intent{ID: "1", Kind: "mail"})
					assert.LessOrEqual(t, o.timeoutsUntil(t, 11+n), places/4)
					assert.LessOrEqual(t, o.running.Load(), int64(places/4))
				}

				o.isOver.Store(true)
				time.Sleep(6 * time.Minute) // about as long as the outage
				assert.EqualValues(t, 15+hooks, o.published.Load())
				verified(t, db)
			})
		})
	}
}

// The owner's effects before the hanging one get their receipts, and those behind it wait.
func TestPostponedOwnerKeepsItsOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		commitOwners(t, db, "order", "hook", 20)
		o := &outage{timeout: time.Hour}
		o.start(t, db, relay.Options{Concurrency: 4})
		time.Sleep(relay.DefaultTimeout + 10*time.Second)
		commit(t, db, "mixed", 0, durable.Intent{ID: "1", Kind: "mail"}, durable.Intent{ID: "2", Kind: "hook"}, durable.Intent{ID: "3", Kind: "mail"})
		time.Sleep(time.Second)
		o.isOver.Store(true)
		time.Sleep(58 * time.Second)
		assert.Equal(t, map[string]durable.Outcome{"1": durable.Applied}, outcomes(t, db, "mixed"))
		time.Sleep(5 * time.Second)
		assert.Len(t, outcomes(t, db, "mixed"), 3)
	})
}

func TestKindKeepsAllPlacesIfItHoldsUpNobody(t *testing.T) {
	for name, c := range map[string]struct {
		kinds   []string
		timeout time.Duration
	}{
		"the relay's only kind": {[]string{"hook"}, 5 * time.Second},
		"quick failures":        {nil, 2 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			commitOwners(t, db, "order", "hook", 100)
			o := &outage{timeout: c.timeout}
			o.start(t, db, relay.Options{Concurrency: 8, Kinds: c.kinds})
			time.Sleep(11 * time.Second)
			assert.EqualValues(t, 8, o.running.Load(), name)
		})
	}
}
