package flows

import (
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A recheck is a run of a waiting flow that nothing has woken. It counts against the flow's rate limits, so few waits have one. It
// comes after as long as the flow has existed, within these limits.
const (
	firstRecheck   = time.Hour
	longestRecheck = 24 * time.Hour
)

// nextRecheck returns when a flow that waits for children or in a First is due, unless its step has an earlier time limit.
func (b *batch) nextRecheck(f *openFlow, r flowstore.Release) time.Time {
	if !r.NeedsRecheck && !f.mayMissAddedSignal(r) && !f.mayDeadlock(r) {
		return b.now.Add(longestWait)
	}
	age := b.now.Sub(schema.TimeOfNumber(f.job.Number))
	return b.now.Add(min(max(age, firstRecheck), longestRecheck))
}

// mayMissAddedSignal reports whether a deployment can add a signal to a First that has come already. Each later one wakes it.
func (f *openFlow) mayMissAddedSignal(r flowstore.Release) bool {
	hasUnreadSignal := f.head.Signals > f.round.Spent+r.Taken
	return r.IsFirst && hasUnreadSignal
}

// mayDeadlock reports whether a flow holds an order key while it waits for children. The search for deadlocks begins with such flows,
// and of a very large job kind it reads mostly those that are due first.
func (f *openFlow) mayDeadlock(r flowstore.Release) bool {
	return f.job.OrderKey != "" && reasonOf(r) == jobwait.Children
}
