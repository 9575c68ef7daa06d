package burst

import (
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/store"
)

// books record what has happened to each order, outside of the store.
type books struct {
	answers, jobs, messages ledger

	mu        sync.Mutex
	requests  []request // that have ended
	busy      int
	failures  int   // other errors than busy
	lastError error // of those
}

// A request is one that has reached the store.
type request struct {
	arrived    time.Time
	latency    time.Duration
	isAnswered bool
}

// serve sends the request for an order to a pod, and records its result.
func (k *books) serve(number int, call func() error) {
	arrived := time.Now()
	err := call()
	if err == nil {
		k.answers.enter(number)
	}
	_, isBusy := errors.AsType[*store.BusyError](err)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.requests = append(k.requests, request{arrived, time.Since(arrived), err == nil})
	switch {
	case isBusy:
		k.busy++
	case err != nil:
		k.failures++
		k.lastError = err
	}
}

// medianLatency is that of the requests which have arrived in a period. hasFailed says whether one of them has.
func (k *books) medianLatency(from, until time.Time) (median time.Duration, hasFailed bool) {
	k.mu.Lock()
	defer k.mu.Unlock()
	var latencies []time.Duration
	for _, r := range k.requests {
		if !r.arrived.Before(from) && r.arrived.Before(until) {
			latencies = append(latencies, r.latency)
			hasFailed = hasFailed || !r.isAnswered
		}
	}
	if len(latencies) == 0 {
		return 0, true
	}
	slices.Sort(latencies)
	return latencies[len(latencies)/2], hasFailed
}

// A ledger has the orders for which one kind of effect has happened.
type ledger struct {
	mu      sync.Mutex
	seen    map[int]bool
	times   []time.Time // of each order's first effect, in ascending order
	repeats int
}

func (l *ledger) enter(number int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.seen[number] {
		l.repeats++
		return
	}
	if l.seen == nil {
		l.seen = map[int]bool{}
	}
	l.seen[number] = true
	l.times = append(l.times, time.Now())
}

// totals returns the number of orders, and how often an effect has happened again.
func (l *ledger) totals() (orders, repeats int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.seen), l.repeats
}

// during returns the effects per second in a period, and the longest time without one.
func (l *ledger) during(from, until time.Time) (perSecond float64, longestGap time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	count := 0
	previous := from
	for _, at := range l.times {
		if at.After(from) && at.Before(until) {
			count++
			longestGap = max(longestGap, at.Sub(previous))
			previous = at
		}
	}
	return float64(count) / until.Sub(from).Seconds(), max(longestGap, until.Sub(previous))
}
