package group_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/internal/group"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A row is a queue with one slot, which the test holds while numbered callers line up.
type row struct {
	t       *testing.T
	queue   *group.SlotQueue
	first   group.Slot
	cancels []context.CancelFunc
	order   []int // in which the callers have got the slot
}

func newRow(t *testing.T) *row {
	r := &row{t: t, queue: group.NewSlotQueue(1, false)}
	r.first = mustAcquire(t.Context(), t, r.queue, group.RequestLane)
	return r
}

func mustAcquire(ctx context.Context, t *testing.T, queue *group.SlotQueue, lane group.Lane) group.Slot {
	slot, err := queue.Acquire(ctx, lane, time.Hour)
	require.NoError(t, err)
	return slot
}

// add lets a caller wait. Once it has the slot, it keeps that for hold, or until it is cancelled.
func (r *row) add(lane group.Lane, timeout, hold time.Duration) {
	ctx, cancel := context.WithCancel(r.t.Context())
	number := len(r.cancels)
	r.cancels = append(r.cancels, cancel)
	go func() {
		slot, err := r.queue.Acquire(ctx, lane, timeout)
		if err != nil {
			return
		}
		r.order = append(r.order, number)
		sleep(ctx, hold)
		slot.Release()
	}()
	synctest.Wait()
}

func (r *row) addRequests(count int) {
	for range count {
		r.add(group.RequestLane, time.Hour, time.Millisecond)
	}
}

func (r *row) cancel(numbers ...int) {
	for _, number := range numbers {
		r.cancels[number]()
		synctest.Wait()
	}
}

// finish lets all callers run, and returns their order.
func (r *row) finish() []int {
	r.first.Release()
	time.Sleep(time.Minute)
	synctest.Wait()
	assert.False(r.t, r.queue.IsTaken())
	return r.order
}

func sleep(ctx context.Context, d time.Duration) {
	limited, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	<-limited.Done()
}

func TestOnlyTheOldestRequestThatGivesUpLetsTwoNewOnesOvertake(t *testing.T) {
	for name, c := range map[string]struct{ cancelled, want []int }{
		"nobody":               {nil, []int{0, 1, 2, 3, 4, 5, 6}},
		"the oldest":           {[]int{0}, []int{6, 5, 1, 2, 3, 4}},
		"another":              {[]int{1}, []int{0, 2, 3, 4, 5, 6}},
		"credits don't add up": {[]int{0, 1, 2}, []int{6, 5, 3, 4}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRow(t)
				r.addRequests(7)
				r.cancel(c.cancelled...)
				assert.Equal(t, c.want, r.finish())
			})
		})
	}
}

func TestLongQueueLetsTwoPerCentOvertake(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newRow(t)
		r.addRequests(201)
		r.cancel(0)
		assert.Equal(t, []int{200, 199, 198, 197, 1, 2}, r.finish()[:6])
	})
}

func TestOtherFailuresKeepTheOrderOfArrival(t *testing.T) {
	for name, prepare := range map[string]func(r *row){
		"the oldest request fails as busy": func(r *row) {
			r.add(group.RequestLane, time.Second, 0)
			r.addRequests(3)
			time.Sleep(2 * time.Second)
		},
		"the oldest job is cancelled": func(r *row) {
			for range 4 {
				r.add(group.RunnerLane, time.Hour, time.Millisecond)
			}
			r.cancel(0)
		},
		"the queue has run empty since a request gave up": func(r *row) {
			r.addRequests(1)
			r.cancel(0)
			r.addRequests(3)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newRow(t)
				prepare(r)
				assert.Equal(t, []int{1, 2, 3}, r.finish())
			})
		})
	}
}

func TestRunningRequestCountsIfItHasWaitedLongerThanItHasRun(t *testing.T) {
	for ran, want := range map[time.Duration][]int{time.Second: {0, 4, 3, 1, 2}, 3 * time.Second: {0, 1, 2, 3, 4}} {
		synctest.Test(t, func(t *testing.T) {
			r := newRow(t)
			r.add(group.RequestLane, time.Hour, time.Hour)
			r.addRequests(4)
			time.Sleep(2 * time.Second)
			time.AfterFunc(ran, r.cancels[0])
			assert.Equal(t, want, r.finish())
		})
	}
}

func TestBackgroundGoesFirstOnlyJustAfterAWaitInVain(t *testing.T) {
	for _, lane := range []group.Lane{group.LibraryLane, group.RunnerLane} {
		for since, want := range map[time.Duration][]int{900 * time.Millisecond: {3, 1, 2}, time.Second: {1, 2, 3}} {
			synctest.Test(t, func(t *testing.T) {
				r := newRow(t)
				r.add(group.RequestLane, time.Second, 0)
				r.addRequests(2)
				r.add(lane, time.Hour, time.Millisecond)
				time.Sleep(time.Second + since)
				assert.Equal(t, want, r.finish())
			})
		}
	}
}

func TestLibraryTakesTheTurnOfARunnerAfterALongWait(t *testing.T) {
	for waited, want := range map[time.Duration][]int{400 * time.Millisecond: {0, 1, 2, 3}, time.Second: {0, 3, 1, 2}} {
		synctest.Test(t, func(t *testing.T) {
			r := newRow(t)
			r.addRequests(1)
			r.add(group.RunnerLane, time.Hour, time.Millisecond)
			r.addRequests(1)
			r.add(group.LibraryLane, time.Hour, time.Millisecond)
			time.Sleep(waited)
			assert.Equal(t, want, r.finish())
		})
	}
}

func TestSpareSlotGoesOnlyToCallersThatCanUseIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		queue := group.NewSlotQueue(1, true)
		acquireAny := func() group.Slot {
			slot, err := queue.AcquireAny(t.Context(), group.RequestLane, time.Hour)
			require.NoError(t, err)
			return slot
		}
		ordinary := acquireAny()
		assert.False(t, ordinary.IsSpare())
		_, err := queue.Acquire(t.Context(), group.RequestLane, time.Second)
		assert.Equal(t, &store.BusyError{Waited: time.Second}, err)
		spare := acquireAny()
		assert.True(t, spare.IsSpare())

		var older sync.WaitGroup
		older.Go(func() {
			slot, err := queue.Acquire(t.Context(), group.RequestLane, time.Hour)
			assert.NoError(t, err)
			assert.False(t, slot.IsSpare())
		})
		synctest.Wait()
		began := time.Now()
		spare.ReleaseAfter(time.Second)
		assert.True(t, acquireAny().IsSpare())
		assert.Equal(t, time.Second, time.Since(began))
		ordinary.Release()
		older.Wait()
	})
}

func TestSlotQueueLosesAndAddsNoSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const slots = 3
		queue := group.NewSlotQueue(slots, true)
		var holders [2]atomic.Int64 // of the ordinary slots, and of the spare one
		var callers sync.WaitGroup
		for caller := range 24 {
			random := rand.New(rand.NewPCG(uint64(caller), 0))
			acquire := []func(context.Context, group.Lane, time.Duration) (group.Slot, error){queue.Acquire, queue.AcquireAny}[caller%2]
			// Whole milliseconds make releases, cancellations and timeouts coincide.
			shortly := func() time.Duration { return time.Duration(1+random.IntN(8)) * time.Millisecond }
			callers.Go(func() {
				for range 200 {
					ctx, cancel := context.WithTimeout(t.Context(), shortly())
					slot, err := acquire(ctx, group.Lane(caller%3), shortly())
					if err != nil {
						assert.ErrorIs(t, err, countersign.ErrRetryable)
						cancel()
						continue
					}
					count, limit := &holders[0], int64(slots)
					if slot.IsSpare() {
						count, limit = &holders[1], 1
					}
					assert.LessOrEqual(t, count.Add(1), limit)
					time.Sleep(time.Millisecond)
					count.Add(-1)
					slot.Release()
					cancel()
				}
			})
		}
		callers.Wait()
		for range slots + 1 {
			_, err := queue.AcquireAny(t.Context(), group.RequestLane, time.Second)
			require.NoError(t, err)
		}
		_, err := queue.AcquireAny(t.Context(), group.RequestLane, time.Second)
		assert.ErrorAs(t, err, new(*store.BusyError))
	})
}

// takeFree returns all slots that are free now.
func takeFree(t *testing.T, queue *group.SlotQueue) (slots []group.Slot) {
	for {
		slot, err := queue.Acquire(t.Context(), group.RequestLane, time.Second)
		if err != nil {
			return slots
		}
		slots = append(slots, slot)
	}
}

func TestLoansTakeSlots(t *testing.T) {
	for name, tt := range map[string]struct{ running, loans, left int }{
		"a free one":              {loans: 1, left: 5},
		"all but one":             {loans: 9, left: 1},
		"the next to be released": {running: 6, loans: 1, left: 5},
		"half of the busy ones":   {running: 6, loans: 9, left: 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				queue := group.NewSlotQueue(6, false)
				var running []group.Slot
				for range tt.running {
					running = append(running, mustAcquire(t.Context(), t, queue, group.RequestLane))
				}
				var ends []func()
				for range tt.loans {
					end, isCrowded := queue.Lend()
					assert.Equal(t, tt.running > 0, isCrowded)
					ends = append(ends, end)
				}
				for _, slot := range running {
					slot.Release()
				}
				assert.Len(t, takeFree(t, queue), tt.left)

				for range 6 {
					go func() { _, _ = queue.Acquire(t.Context(), group.RequestLane, time.Hour) }()
				}
				synctest.Wait()
				for _, end := range ends {
					end()
				}
				assert.Equal(t, tt.left, queue.Waiting(), "the waiters get the slots of the loans")
			})
		})
	}
}
