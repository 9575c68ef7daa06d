package rules

import (
	"time"

	"github.com/countersign/countersign/internal/clockjump"
	"github.com/countersign/countersign/occurrence"
)

// A Bucket is the state of a rate limit: a token bucket that needs only one stored time. Without a limit it
// has no tokens, and needs none.
type Bucket struct {
	Limit  occurrence.RateLimit
	FullAt time.Time // when it has all tokens again
}

// A limit without a burst still gets a small one if its tokens come faster than workers can claim them.
const (
	smoothing    = 50 * time.Millisecond // the burst has the tokens of this time
	burstDivisor = 20                    // but at most this part of the count
)

// shape returns how many tokens the bucket holds, and the time between two.
func (b Bucket) shape() (size int, interval time.Duration) {
	size = b.Limit.Burst
	refills := b.Limit.Count
	if size == 0 {
		size = int(time.Duration(b.Limit.Count) * smoothing / b.Limit.Period)
		size = max(1, min(size, b.Limit.Count/burstDivisor))
		refills -= size - 1 // so that no period has more than the count
	}
	interval = (b.Limit.Period + time.Duration(refills) - 1) / time.Duration(refills)
	return size, (interval + time.Microsecond - 1).Truncate(time.Microsecond)
}

func (b Bucket) hasLimit() bool { return b.Limit.Count > 0 && b.Limit.Period > 0 }

// untilFull returns how long it takes until the bucket has all tokens again.
//
// An empty bucket can't take longer than for all its tokens, unless the clock was set back. Then nobody knows when the last job
// began, so the bucket has one token. To take that one stores a time that is right again.
func (b Bucket) untilFull(now time.Time) time.Duration {
	size, interval := b.shape()
	capacity := time.Duration(size) * interval
	left := max(b.FullAt.Sub(now), 0)
	if left-capacity > max(interval, clockjump.Slack) {
		return capacity - interval
	}
	return left
}

// Tokens returns how many occurrences can begin now, and how long it takes until one can.
func (b Bucket) Tokens(now time.Time) (tokens int, wait time.Duration) {
	if !b.hasLimit() {
		return 0, 0
	}
	size, interval := b.shape()
	saved := time.Duration(size)*interval - b.untilFull(now)
	if saved < interval {
		return 0, interval - saved
	}
	return int(saved / interval), 0
}

// Take returns FullAt after so many occurrences have begun.
func (b Bucket) Take(tokens int, now time.Time) time.Time {
	if !b.hasLimit() {
		return b.FullAt
	}
	_, interval := b.shape()
	return now.Add(b.untilFull(now) + time.Duration(tokens)*interval)
}

// Fit returns FullAt after the limit has changed. An empty bucket stays empty, but fills at the new rate.
func (b Bucket) Fit(now time.Time) time.Time {
	if !b.hasLimit() || !b.FullAt.After(now) {
		return time.Time{}
	}
	size, interval := b.shape()
	return now.Add(min(b.FullAt.Sub(now), time.Duration(size)*interval))
}
