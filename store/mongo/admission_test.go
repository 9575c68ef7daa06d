package mongo

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A simulatedPool serves commands in the order of their arrival, as the driver's pool does.
type simulatedPool struct {
	connections chan struct{}
	roundTrip   time.Duration
	admission   admission
}

func newSimulatedPool(size int, roundTrip time.Duration) *simulatedPool {
	return &simulatedPool{connections: make(chan struct{}, size), roundTrip: roundTrip}
}

func (p *simulatedPool) send() error {
	p.connections <- struct{}{}
	time.Sleep(p.roundTrip)
	<-p.connections
	return nil
}

// simulatedCommands is the number of commands in a transaction.
const simulatedCommands = 4

// transact begins with a command of the user's, which the admission can't see.
func (p *simulatedPool) transact(ctx context.Context) error {
	waiter, err := p.admission.admit(ctx, DefaultBusyTimeout)
	if err != nil {
		return err
	}
	defer p.admission.noteEnd(ctx, waiter)
	p.admission.noteBegun()
	err = p.send()
	for n := 1; n < simulatedCommands && err == nil; n++ {
		err = p.admission.track(p.send)
	}
	return err
}

// A simulatedLoad has the results of steady arrivals.
type simulatedLoad struct {
	inTime, late, busy atomic.Int64
	longestRenewal     time.Duration // of one command that doesn't pass the admission
}

// load lets transactions with a deadline arrive for ten seconds, at a multiple of the pool's capacity.
func (p *simulatedPool) load(t *testing.T, multiple float64, timeout time.Duration) (l *simulatedLoad, capacity float64) {
	const length = 10 * time.Second
	l = new(simulatedLoad)
	gap := p.roundTrip * simulatedCommands / time.Duration(cap(p.connections))
	capacity = float64(length / gap)
	end := time.Now().Add(length)
	go func() {
		for time.Now().Before(end) {
			began := time.Now()
			_ = p.send()
			l.longestRenewal = max(l.longestRenewal, time.Since(began))
			time.Sleep(length / 20)
		}
	}()
	for time.Now().Before(end) {
		go func() {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			switch err := p.transact(ctx); {
			case err != nil:
				assert.ErrorAs(t, err, new(*store.BusyError))
				l.busy.Add(1)
			case ctx.Err() != nil:
				l.late.Add(1)
			default:
				l.inTime.Add(1)
			}
		}()
		time.Sleep(time.Duration(float64(gap) / multiple))
	}
	time.Sleep(time.Hour)
	synctest.Wait()
	assert.Zero(t, p.admission.count)
	return l, capacity
}

func TestAdmissionKeepsTheThroughputOfABurst(t *testing.T) {
	tier.Slow(t)
	for name, pool := range map[string]struct {
		size      int
		roundTrip time.Duration
	}{
		"small":            {5, 10 * time.Millisecond},
		"default":          {100, 100 * time.Millisecond},
		"large and remote": {400, 400 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, capacity := newSimulatedPool(pool.size, pool.roundTrip).load(t, 3, 8*time.Second)
				assert.Greater(t, float64(l.inTime.Load()), 0.9*capacity)
				assert.Zero(t, l.late.Load())
				assert.Positive(t, l.busy.Load())
				assert.Less(t, l.longestRenewal, beatTimeout)
			})
			synctest.Test(t, func(t *testing.T) {
				l, _ := newSimulatedPool(pool.size, pool.roundTrip).load(t, 0.9, time.Minute)
				assert.Zero(t, l.busy.Load(), "below the capacity")
			})
		})
	}
}

func TestAdmissionRefusesOnlyWhileAnswersAreSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var a admission
		a.add(2 * minWindow)
		admit := func(ctx context.Context) error {
			_, err := a.admit(ctx, time.Second)
			return err
		}
		began := time.Now()
		require.NoError(t, admit(t.Context()), "no command is answered")
		assert.Equal(t, time.Second, time.Since(began))

		answerAfter := func(roundTrip time.Duration) {
			_ = a.track(func() error {
				time.Sleep(roundTrip)
				return nil
			})
		}
		go answerAfter(time.Second / 4)
		require.NoError(t, admit(t.Context()), "the server is distant, but answers promptly")

		go answerAfter(time.Second / 2)
		err := admit(t.Context())
		require.ErrorAs(t, err, new(*store.BusyError))
		assert.ErrorContains(t, err, "limit concurrent requests")

		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		err = admit(ctx)
		assert.ErrorIs(t, err, context.Canceled)
		assert.ErrorIs(t, err, countersign.ErrRetryable)
		assert.Zero(t, a.queue.Len())
	})
}
