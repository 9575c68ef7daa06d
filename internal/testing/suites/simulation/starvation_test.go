package simulation

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
)

const (
	backlogJobs = 10

	// maxPasses is how many jobs of one rival kind may start while a kind waits that could start instead. Kinds with the same limits share
	// a turn, so a rival can start two jobs in a round. A third can come from a claim that has searched before the kind was due.
	maxPasses = 3
)

// A queueKind is a job kind in one queue.
type queueKind struct {
	queue countersign.Scope
	kind  string
}

func queueKindOf(job occurrence.Occurrence) queueKind {
	return queueKind{job.Scope, kindOf(job.Trigger)}
}

// recordBacklog enqueues many jobs of one kind, and behind them a few of each other kind.
func (w *world) recordBacklog(ctx context.Context) {
	kinds := slices.Concat(roles...)
	backlog := slices.Repeat([]string{kinds[w.roll("backlog", len(kinds))]}, backlogJobs)
	key := limitKeys[w.roll("backlog", len(limitKeys))]
	for n, kind := range slices.Concat(backlog, kinds, kinds) {
		w.recordLimitedJob(ctx, kind, occurrence.RecordOptions{ID: fmt.Sprint("backlog ", n), Scope: sellers[0], LimitKey: key})
	}
}

// dueRivals returns the due jobs that a commit has left waiting in the queue of a job, with its priority.
func (b *limitBooks) dueRivals(job occurrence.Occurrence, now time.Time) (rivals []occurrence.Occurrence) {
	for _, id := range slices.Sorted(maps.Keys(b.jobs)) {
		other := b.jobs[id]
		if other.State == occurrence.Waiting && !other.DueAt.After(now) && other.Scope == job.Scope && other.Priority == job.Priority {
			rivals = append(rivals, other)
		}
	}
	return rivals
}

// checkReturn follows the start of a job. If that was postponed or throttled, no job of its kind and key may be left that was due
// before it. Such a job needs the same slots and the same worker, so it could have started instead. This holds under all faults.
func (b *limitBooks) checkReturn(job occurrence.Occurrence, now time.Time) (wrong string) {
	dueAt, hasReturned := b.returnsAt[job.ID]
	if !hasReturned {
		return ""
	}
	delete(b.returnsAt, job.ID)
	for _, other := range b.dueRivals(job, now) {
		if other.Trigger == job.Trigger && other.LimitKey == job.LimitKey && other.DueAt.Before(dueAt) {
			return fmt.Sprintf("job %q has returned ahead of job %q, which was due %v earlier", job.IdempotencyID, other.IdempotencyID, dueAt.Sub(other.DueAt))
		}
	}
	return ""
}

// checkPasses counts the starts of a commit against the kinds that they have passed over. It needs a history without faults, and a
// single version.
func (b *limitBooks) checkPasses(started []occurrence.Occurrence, now time.Time) (wrong string) {
	served := map[queueKind]bool{}
	for _, job := range started {
		served[queueKindOf(job)] = true
		delete(b.passes, queueKindOf(job))
	}
	for _, job := range started {
		if job.Trigger != kindOf(job.Trigger) {
			b.allowCompensation(queueKindOf(job))
			continue
		}
		counted := maps.Clone(served)
		for _, other := range b.dueRivals(job, now) {
			passed := queueKindOf(other)
			if counted[passed] || !b.couldReplace(other, job, now) {
				continue
			}
			counted[passed] = true
			if b.passes[passed] == nil {
				b.passes[passed] = map[string]int{}
			}
			b.passes[passed][job.Trigger]++
			if n := b.passes[passed][job.Trigger]; n > maxPasses {
				return fmt.Sprintf("job %q of the kind %s was passed over for %d jobs of the kind %s", other.IdempotencyID, other.Trigger, n, job.Trigger)
			}
		}
	}
	return ""
}

// couldReplace reports whether a waiting job shares a limit with one that has started, and the same claim could have taken it instead.
func (b *limitBooks) couldReplace(waiting, started occurrence.Occurrence, now time.Time) bool {
	taken := b.countersOf(started)
	var sharesLimit bool
	for _, c := range b.countersOf(waiting) {
		if slices.Contains(taken, c) {
			sharesLimit = true
		} else if b.mayBeFull(c, now) {
			return false
		}
	}
	handlesBoth := func(kinds []string) bool {
		return slices.Contains(kinds, kindOf(waiting.Trigger)) && slices.Contains(kinds, kindOf(started.Trigger))
	}
	return sharesLimit && slices.ContainsFunc(roles, handlesBoth) // no order is promised between workers with different kinds
}

// allowCompensation follows the start of a compensation. That goes first, and uses the turn of all kinds with its limits. So each of
// their rivals may start one more job.
func (b *limitBooks) allowCompensation(of queueKind) {
	limitsOf := b.versions[0].kinds
	for passed, rivals := range b.passes {
		if passed.queue == of.queue && slices.Equal(limitsOf[passed.kind], limitsOf[of.kind]) {
			for _, rival := range slices.Concat(roles...) {
				rivals[rival]--
			}
		}
	}
}
