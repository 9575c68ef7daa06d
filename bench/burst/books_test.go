package burst

import (
	"errors"
	"sync"
	"time"

	"github.com/countersign/countersign/store"
)

// books record what has happened to each order, outside of the store.
type books struct {
	answers        ledger // that have reached their clients in time
	jobs, messages ledger

	mu        sync.Mutex
	attempts  []attempt // that have ended for their clients
	failures  int       // errors that have reached a client, other than busy
	lastError error     // of those
}

// An attempt is one request of a client.
type attempt struct {
	sent       time.Time
	isAnswered bool
}

// errGaveUp is the result of an attempt whose client has left.
var errGaveUp = errors.New("the client has given up")

// enterAttempt records what a client has got.
func (k *books) enterAttempt(number int, sent time.Time, err error) {
	if err == nil {
		k.answers.enter(number)
	}
	_, isBusy := errors.AsType[*store.BusyError](err)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.attempts = append(k.attempts, attempt{sent, err == nil})
	if err != nil && !isBusy && !errors.Is(err, errGaveUp) {
		k.failures++
		k.lastError = err
	}
}

// answeredShare returns the share of the attempts sent in a period that were answered in time.
func (k *books) answeredShare(from, until time.Time) float64 {
	k.mu.Lock()
	defer k.mu.Unlock()
	var sent, answered float64
	for _, a := range k.attempts {
		if a.sent.Before(from) || !a.sent.Before(until) {
			continue
		}
		sent++
		if a.isAnswered {
			answered++
		}
	}
	return answered / max(sent, 1)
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
