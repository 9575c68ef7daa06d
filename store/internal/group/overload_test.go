package group_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/store/internal/group"
	"github.com/stretchr/testify/assert"
)

// These tests sweep the promises of docs/run/scaling.md over databases of several sizes, in virtual time.

const busyTimeout = 5 * time.Second

// A service sends transactions to a queue. Each request holds its slot for about the same time.
type service struct {
	queue    *group.SlotQueue
	slots    int
	hold     time.Duration
	capacity float64 // requests a second

	mu     sync.Mutex
	random *rand.Rand

	answered, failed atomic.Int64 // requests
	callers          sync.WaitGroup
}

func sweepSizes(t *testing.T, test func(t *testing.T, s *service)) {
	for _, size := range []struct {
		slots int
		hold  time.Duration
	}{{1, 50 * time.Millisecond}, {4, 200 * time.Millisecond}, {20, 400 * time.Millisecond}} {
		t.Run(fmt.Sprint(size.slots, " slots"), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &service{
					queue: group.NewSlotQueue(size.slots, false), slots: size.slots, hold: size.hold,
					capacity: float64(size.slots) / size.hold.Seconds(), random: rand.New(rand.NewPCG(1, 0)),
				}
				t.Cleanup(s.callers.Wait)
				test(t, s)
			})
		})
	}
}

// vary returns between three and five quarters of d. Equal times would be in step with the timeouts.
func (s *service) vary(d time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return d*3/4 + time.Duration(s.random.Int64N(int64(d/2)))
}

// transact reports whether the transaction has ended in time.
func (s *service) transact(ctx context.Context, lane group.Lane, hold time.Duration) bool {
	slot, err := s.queue.Acquire(ctx, lane, busyTimeout)
	if err != nil {
		return false
	}
	defer slot.Release()
	sleep(ctx, s.vary(hold))
	return ctx.Err() == nil
}

// client returns a request whose client has a timeout, and retries after growing pauses.
func (s *service) client(hold, timeout time.Duration, retries int) func() {
	return func() {
		for try := range retries + 1 {
			ctx, cancel := context.WithTimeout(context.Background(), timeout)
			isAnswered := s.transact(ctx, group.RequestLane, hold)
			cancel()
			if isAnswered {
				s.answered.Add(1)
				return
			}
			if try < retries {
				time.Sleep(s.vary(time.Second << try))
			}
		}
		s.failed.Add(1)
	}
}

// arrive lets requests arrive at random, and returns the answers in that time. Both are multiples of the capacity.
func (s *service) arrive(load float64, length time.Duration, request func()) float64 {
	before := s.answered.Load()
	arrivals := rand.New(rand.NewPCG(uint64(before), 1))
	for end := time.Now().Add(length); time.Now().Before(end); {
		s.callers.Go(request)
		time.Sleep(time.Duration(arrivals.ExpFloat64() / (load * s.capacity) * float64(time.Second)))
	}
	return float64(s.answered.Load()-before) / length.Seconds() / s.capacity
}

// startBacklog keeps a lane busy until the test ends. The function returns the lane's share of the time since its last
// call.
func (s *service) startBacklog(t *testing.T, lane group.Lane, workers int, hold time.Duration) (takeShare func() float64) {
	var done atomic.Int64
	for range workers {
		s.callers.Go(func() {
			for t.Context().Err() == nil {
				if s.transact(t.Context(), lane, hold) {
					done.Add(1)
				}
			}
		})
	}
	since := time.Now()
	return func() float64 {
		available := time.Since(since).Seconds() * float64(s.slots)
		since = time.Now()
		return float64(done.Swap(0)) * hold.Seconds() / available
	}
}

func TestClientsThatGiveUpGetMostOfTheCapacity(t *testing.T) {
	for _, load := range []float64{1.3, 3, 10} {
		t.Run(fmt.Sprint(load, " times"), func(t *testing.T) {
			sweepSizes(t, func(t *testing.T, s *service) {
				request := s.client(s.hold, 2*time.Second, 0)
				s.arrive(load, 8*time.Second, request)
				assert.Greater(t, s.arrive(load, 15*time.Second, request), 0.75)
			})
		})
	}
}

func TestServiceRecoversWithClientsThatRetry(t *testing.T) {
	sweepSizes(t, func(t *testing.T, s *service) {
		request := s.client(s.hold, 2*time.Second, 4)
		s.arrive(3, 5*time.Second, request)
		assert.Greater(t, s.arrive(0.7, 30*time.Second, request), 0.7, "while it works off the retries")
		assert.Greater(t, s.arrive(0.7, 10*time.Second, request), 0.6)
	})
}

func TestEachLaneKeepsItsShareInABurst(t *testing.T) {
	for _, timeout := range []time.Duration{2 * time.Second, time.Hour} {
		t.Run(fmt.Sprint("timeout of ", timeout), func(t *testing.T) {
			sweepSizes(t, func(t *testing.T, s *service) {
				takeLibrary := s.startBacklog(t, group.LibraryLane, 2*s.slots, s.hold/2)
				takeRunners := s.startBacklog(t, group.RunnerLane, 2*s.slots, s.hold/2)
				request := s.client(s.hold, timeout, 0)
				s.arrive(3, 8*time.Second, request)
				takeLibrary()
				takeRunners()
				assert.Greater(t, s.arrive(3, 15*time.Second, request), 0.4)
				assert.InDelta(t, 0.22, takeLibrary(), 0.05)
				assert.InDelta(t, 0.22, takeRunners(), 0.05)
			})
		})
	}
}

func TestShortRequestsOvertakeABacklog(t *testing.T) {
	sweepSizes(t, func(t *testing.T, s *service) {
		takeShare := s.startBacklog(t, group.RunnerLane, 32*s.slots, s.hold)
		time.Sleep(10 * time.Second)
		assert.Greater(t, takeShare(), 0.95, "a backlog alone")
		s.arrive(5/s.capacity, 15*time.Second, s.client(time.Millisecond, time.Second, 0))
		assert.Zero(t, s.failed.Load())
	})
}

func TestPatientCallersOutlastImpatientOnes(t *testing.T) {
	for _, timeout := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second} {
		t.Run(fmt.Sprint("timeout of ", timeout), func(t *testing.T) {
			sweepSizes(t, func(t *testing.T, s *service) {
				end := time.Now().Add(30 * time.Second)
				for range 2 {
					s.callers.Go(func() {
						for time.Now().Before(end) {
							assert.True(t, s.transact(context.Background(), group.RequestLane, s.hold))
						}
					})
				}
				s.arrive(3, time.Until(end), s.client(s.hold, timeout, 0))
			})
		})
	}
}
