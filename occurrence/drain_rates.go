package occurrence

import (
	"time"

	"github.com/countersign/countersign/internal/jobhost"
)

// minRateBacklog is how many jobs must wait for a rate limit before a drain warns. Fewer are a peak, which the next
// calls work off.
const minRateBacklog = 20

// warnOfUnusedRate logs once in a call if the drain leaves many jobs behind, although their rates would allow more
// than the one job that each call begins.
func (d *draining) warnOfUnusedRate(left []jobhost.Backlog) {
	if d.o.RateLimitWait > 0 {
		return
	}
	byLimit := map[string]int{} // the jobs of all kinds and queues that share a named limit
	for _, b := range left {
		if !d.hasUnusedRate(b) {
			continue
		}
		waiting := b.Jobs
		if name := b.Gaps.SharedLimit; name != "" {
			byLimit[name] += b.Jobs
			waiting = byLimit[name]
		}
		if waiting < minRateBacklog {
			continue
		}
		d.part.RateWarning.Do(func() {
			log := jobhost.WithTenant(d.o.Logger, b.Scope)
			log.WarnContext(d.ctx, "worker: jobs pile up, because their rate limit lets each call of RunDue begin only one: "+
				"give the rate limit a Burst, or set WorkerOptions.RateLimitWait", "trigger", b.Trigger)
		})
		return
	}
}

// hasUnusedRate reports whether a Burst or a RateLimitWait would let calls that come each minute begin more jobs.
func (d *draining) hasUnusedRate(b jobhost.Backlog) bool {
	// After slow jobs, the rest of a gap is short enough to wait for. Then the drain has used the rate until
	// its deadline.
	isUsed := d.hasWaited && b.Wait <= shortGap
	return b.Wait > 0 && !isUsed && b.Gaps.WithoutBurst > shortGap && b.Gaps.Longest < time.Minute
}
