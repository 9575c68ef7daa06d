package mongo

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/stretchr/testify/assert"
)

// A simulatedServer is a server with its store's admission, in virtual time.
type simulatedServer struct {
	admission admission
	cores     chan struct{} // has an element for each command that the server works on
	random    *rand.Rand    // of the arrivals

	roundTrip   atomic.Int64 // a time.Duration
	silentUntil atomic.Int64 // in Unix nanoseconds

	commands, aborts, answers, refusals atomic.Int64
	requests                            sync.WaitGroup
}

func simulate(t *testing.T, cores int, roundTrip time.Duration, test func(t *testing.T, s *simulatedServer)) {
	synctest.Test(t, func(t *testing.T) {
		s := &simulatedServer{cores: make(chan struct{}, cores), random: rand.New(rand.NewPCG(1, 0))}
		s.roundTrip.Store(int64(roundTrip))
		test(t, s)
		s.requests.Wait()
		time.Sleep(time.Minute)
		assert.Zero(t, s.admission.count)
		assert.Zero(t, s.admission.openLimit.open)
	})
}

func (s *simulatedServer) send() error {
	s.cores <- struct{}{}
	return s.work()
}

// work carries out a command that has got a core.
func (s *simulatedServer) work() error {
	time.Sleep(time.Until(time.Unix(0, s.silentUntil.Load())))
	jitter := 1 + float64(s.commands.Add(1)*7%11-5)/50 // equal times would keep all cores in step
	time.Sleep(time.Duration(float64(s.roundTrip.Load()) * jitter))
	<-s.cores
	return nil
}

// transact has the steps of [Store.InTx]: a command of the library, the user's own, the library's writes, and the
// commit. callProvider runs before the writes.
func (s *simulatedServer) transact(ctx context.Context, callProvider func()) {
	a := &s.admission
	waiter, err := a.admit(ctx, DefaultBusyTimeout)
	if err != nil {
		s.refusals.Add(1)
		return
	}
	defer a.noteEnd(ctx, waiter)
	a.noteBegun()
	tracked := func() { _ = a.track(s.send) }
	for _, step := range []func(){tracked, func() { _ = s.send() }, callProvider, tracked} {
		step()
		if ctx.Err() != nil {
			began := time.Now()
			if s.aborts.Add(1)%20 != 0 { // a busy server still answers some commands at once
				_ = s.send()
			}
			a.noteAbort(time.Since(began), true)
			return
		}
	}
	a.add(1)
	_ = s.send()
	a.add(-1)
	if ctx.Err() == nil {
		s.answers.Add(1)
	}
}

// transactPlainly is an InTx with two commands of the user's, which wait for a connection only until ctx ends. If the
// first one got none, the driver sends no abort.
func (s *simulatedServer) transactPlainly(ctx context.Context, callProvider func()) {
	a := &s.admission
	waiter, err := a.admit(ctx, DefaultBusyTimeout)
	if err != nil {
		s.refusals.Add(1)
		return
	}
	defer a.noteEnd(ctx, waiter)
	a.noteBegun()
	callProvider()
	sent := 0
	for sent < 2 && s.sendUnlessEnded(ctx) {
		sent++
	}
	if ctx.Err() != nil {
		began := time.Now()
		if sent > 0 {
			limited, cancel := context.WithTimeout(context.Background(), lastPatience)
			defer cancel()
			s.sendUnlessEnded(limited)
		}
		a.noteAbort(time.Since(began), sent > 0)
		return
	}
	a.add(1)
	_ = s.send()
	a.add(-1)
	if ctx.Err() == nil {
		s.answers.Add(1)
	}
}

func (s *simulatedServer) sendUnlessEnded(ctx context.Context) bool {
	if ctx.Err() != nil {
		return false
	}
	select {
	case s.cores <- struct{}{}:
		return s.work() == nil
	case <-ctx.Done():
		return false
	}
}

// plainWithin returns such a request, whose client leaves after the timeout.
func (s *simulatedServer) plainWithin(timeout time.Duration, callProvider func(context.Context)) func() {
	return func() {
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		defer time.AfterFunc(timeout, cancel).Stop()
		s.transactPlainly(ctx, func() { callProvider(ctx) })
	}
}

// patient is a request without a deadline.
func (s *simulatedServer) patient() { s.transact(context.Background(), func() {}) }

// cancelledAfter returns a request of net/http, which has no deadline, but ends when its client leaves.
func (s *simulatedServer) cancelledAfter(timeout time.Duration) func() {
	return func() { s.attemptWithin(timeout) }
}

// attemptWithin sends such a request, and reports whether its client has got the answer.
func (s *simulatedServer) attemptWithin(timeout time.Duration) bool {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	defer time.AfterFunc(timeout, cancel).Stop()
	isAdmitted := false
	s.transact(ctx, func() { isAdmitted = true })
	return isAdmitted && ctx.Err() == nil
}

func (s *simulatedServer) withDeadline(timeout time.Duration) func() {
	return func() {
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		defer cancel()
		s.transact(ctx, func() {})
	}
}

// arrive lets requests arrive at random, and returns the answers a second in that time.
func (s *simulatedServer) arrive(perSecond float64, length time.Duration, request func()) float64 {
	before := s.answers.Load()
	for end := time.Now().Add(length); time.Now().Before(end); {
		s.requests.Go(request)
		time.Sleep(time.Duration(s.random.ExpFloat64() / perSecond * float64(time.Second)))
	}
	return float64(s.answers.Load()-before) / length.Seconds()
}

func TestClientsThatGiveUpGetAnswersInABurst(t *testing.T) {
	tier.Slow(t)
	const capacity = 50.0 // four commands at a time, of 20 ms each, and four in a transaction
	for name, clients := range map[string]func(*simulatedServer, time.Duration) func(){
		"cancelled": (*simulatedServer).cancelledAfter,
		"deadline":  (*simulatedServer).withDeadline,
	} {
		for _, timeout := range []time.Duration{time.Second, 2 * time.Second, 4 * time.Second} {
			t.Run(name+" after "+timeout.String(), func(t *testing.T) {
				simulate(t, 4, 20*time.Millisecond, func(t *testing.T, s *simulatedServer) {
					request := clients(s, timeout)
					s.arrive(capacity/2, time.Second, request)
					first := s.arrive(3*capacity, 10*time.Second, request)
					later := s.arrive(3*capacity, 30*time.Second, request)
					t.Logf("%.0f answers a second at first, and %.0f later", first, later)
					assert.Greater(t, later, 0.6*capacity) // it varies with the order of goroutines

					s.arrive(capacity/2, 10*time.Second, request)
					assert.Greater(t, s.arrive(capacity/2, 10*time.Second, request), 0.4*capacity, "afterwards")
					assert.False(t, s.admission.isLimited())
				})
			})
		}
	}
}

func TestPlainTransactionsGetAnswersInABurst(t *testing.T) {
	const capacity = 33.0 // two commands at a time, of 20 ms each, and three in a transaction
	simulate(t, 2, 20*time.Millisecond, func(t *testing.T, s *simulatedServer) {
		request := s.plainWithin(1500*time.Millisecond, func(context.Context) {})
		s.arrive(6*capacity, 10*time.Second, request)
		assert.Greater(t, s.arrive(6*capacity, 20*time.Second, request), 0.5*capacity)

		// A provider that hangs before the first command leaves no abort to measure.
		s.arrive(capacity, 10*time.Second, s.plainWithin(2*time.Second, func(ctx context.Context) { <-ctx.Done() }))
		assert.False(t, s.admission.isLimited())
	})
}

func TestServerRecoversWithClientsThatRetry(t *testing.T) {
	const capacity, calm = 50.0, 35.0
	for seed := range uint64(2) {
		simulate(t, 4, 20*time.Millisecond, func(t *testing.T, s *simulatedServer) {
			s.random = rand.New(rand.NewPCG(seed, 1))
			var clients atomic.Int64
			client := func() {
				pause := time.Duration(500+clients.Add(1)*7919%1000) * time.Millisecond
				for try := 0; try < 5 && !s.attemptWithin(2*time.Second); try++ {
					time.Sleep(pause << try)
				}
			}
			s.arrive(calm, 4*time.Second, client)
			s.arrive(3*capacity, 5*time.Second, client)
			var rates []float64
			for range 8 {
				rates = append(rates, s.arrive(calm, 5*time.Second, client))
			}
			t.Logf("answers a second in periods of 5 s after the burst: %.0f", rates)
			assert.Greater(t, slices.Min(rates), 0.7*calm)
		})
	}
}

func (a *admission) isLimited() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.openLimit.limit > 0
}

func TestProviderThatHangsLimitsNobody(t *testing.T) {
	for name, every := range map[string]int64{"for a third": 3, "for all": 1} {
		for _, roundTrip := range []time.Duration{time.Millisecond, 300 * time.Millisecond} {
			t.Run(name+" at "+roundTrip.String(), func(t *testing.T) {
				simulate(t, 1000, roundTrip, func(t *testing.T, s *simulatedServer) {
					var numbers atomic.Int64
					s.arrive(30, 20*time.Second, func() {
						if numbers.Add(1)%every != 0 {
							s.patient()
							return
						}
						ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
						defer cancel()
						s.transact(ctx, func() { <-ctx.Done() })
						assert.False(t, s.admission.isLimited())
					})
					assert.Zero(t, s.refusals.Load())
				})
			})
		}
	}
}

func TestLimitEndsIfAProviderHangsAfterABurst(t *testing.T) {
	simulate(t, 4, 20*time.Millisecond, func(t *testing.T, s *simulatedServer) {
		s.arrive(150, 10*time.Second, s.cancelledAfter(2*time.Second))
		assert.True(t, s.admission.isLimited())
		s.arrive(25, 10*time.Second, func() {
			ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
			defer cancel()
			s.transact(ctx, func() { <-ctx.Done() })
		})
		assert.False(t, s.admission.isLimited())
	})
}

// startLimit does what a few seconds of a slow server do.
func (a *admission) startLimit() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for range abortsInARow {
		a.openLimit.noteAbandoned()
	}
}

func TestServiceWithLongHandlersOutgrowsTheLimit(t *testing.T) {
	simulate(t, 1000, time.Millisecond, func(t *testing.T, s *simulatedServer) {
		request := func() {
			ctx, cancel := context.WithTimeout(t.Context(), 4*time.Second)
			defer cancel()
			s.transact(ctx, func() { time.Sleep(2 * time.Second) })
		}
		s.admission.startLimit()
		s.arrive(40, 25*time.Second, request)
		assert.Greater(t, s.arrive(40, 5*time.Second, request), 32.0)
	})
}

func TestLimitIsNotKeptByThePatientCallersThatItRefuses(t *testing.T) {
	simulate(t, 1000, time.Millisecond, func(t *testing.T, s *simulatedServer) {
		nested := func() { s.transact(t.Context(), s.patient) } // the handler begins a second transaction
		s.admission.startLimit()
		for range 2 * minOpenLimit {
			s.requests.Go(nested)
		}
		s.arrive(20, time.Second, nested)
		s.admission.startLimit() // the last clients give up
		s.arrive(20, 2*openLimitMemory, nested)
		assert.False(t, s.admission.isLimited())
	})
}

func TestLimitEndsForAWaiterWithoutFurtherTraffic(t *testing.T) {
	simulate(t, 1000, time.Millisecond, func(t *testing.T, s *simulatedServer) {
		s.admission.startLimit()
		for range minOpenLimit {
			s.requests.Go(func() { s.transact(t.Context(), func() { time.Sleep(2 * DefaultBusyTimeout) }) })
		}
		time.Sleep(time.Second)
		s.patient()
		assert.Zero(t, s.refusals.Load())
	})
}

func TestNobodyIsRefusedAfterAFailoverWhileThePoolHasRoom(t *testing.T) {
	for _, perSecond := range []float64{40, 200} { // the second needs more than the least window afterwards
		simulate(t, 1000, time.Millisecond, func(t *testing.T, s *simulatedServer) {
			s.arrive(perSecond, time.Second, s.patient)
			s.silentUntil.Store(time.Now().Add(8 * time.Second).UnixNano())
			s.roundTrip.Store(int64(300 * time.Millisecond))
			s.arrive(perSecond, 25*time.Second, s.patient)
			s.requests.Wait()
			assert.Zero(t, s.refusals.Load(), "at %v requests a second", perSecond)
		})
	}
}

func TestOutageInWhichAllCommandsFailEndsTheLimit(t *testing.T) {
	simulate(t, 1000, 200*time.Millisecond, func(t *testing.T, s *simulatedServer) {
		a := &s.admission
		_ = a.track(func() error {
			time.Sleep(2 * minOutage)
			return context.Canceled
		})
		a.startLimit()
		assert.True(t, a.isLimited())
		s.patient()
		assert.False(t, a.isLimited())
	})
}

func TestClientsThatGiveUpGetAnswersSoonAfterAFailover(t *testing.T) {
	simulate(t, 1000, time.Millisecond, func(t *testing.T, s *simulatedServer) {
		request := s.cancelledAfter(4 * time.Second)
		s.arrive(100, time.Second, request)
		s.silentUntil.Store(time.Now().Add(8 * time.Second).UnixNano())
		s.roundTrip.Store(int64(200 * time.Millisecond))
		s.arrive(100, 18*time.Second, request)
		assert.Greater(t, s.arrive(100, 10*time.Second, request), 90.0)
	})
}
