package erasure

import (
	"context"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
)

// A job that deletes an account is often named after that account, and so finds itself. It can't be erased while it runs, and it may run
// until the erasure is complete. So it is left alone, together with all that it needs to finish, and the result names it.

// callersOf returns the jobs whose handler a context may belong to. A consumer of jobs has their ids only in its cause.
func callersOf(ctx context.Context) []countersign.Subject {
	if id := jobstep.RunningJob(ctx); id != "" {
		return []countersign.Subject{record.JobSubject(id)}
	}
	return jobsNamedIn(namesOfSubject(countersign.CauseOf(ctx)))
}

// isCalledBy reports whether a record is the running job that has asked for the search.
func (p *planner) isCalledBy(n *node) bool {
	return n.job != nil && n.job.State == occurrence.InProgress && slices.Contains(p.callers, n.subject)
}

// spareCaller takes the calling job out of the erasure, if the walk has met it.
func (p *planner) spareCaller() {
	for _, n := range p.order {
		if p.isCalledBy(n) {
			p.spare(n, n)
		}
	}
}

// spare leaves a record alone because of the calling job, and so all that is erased together with that record: the steps, calls and
// children of a job, and the flow whose child it is. What these have caused is still erased.
func (p *planner) spare(n, caller *node) {
	if n.isCaller {
		return
	}
	if n.needsErasure() {
		p.records--
	}
	p.isPartial = p.isPartial || n.obstacle == obstacleUnsearched
	p.caller = caller.subject
	n.isCaller = true
	n.isTaken = false
	n.isListed = false
	n.obstacle = ""
	n.why = fmt.Sprintf(whyOfCaller, caller.subject)
	if n == caller {
		n.why = whyCaller
	}
	p.passed = slices.Insert(p.passed, 0, n)
	for _, below := range n.children {
		if n.includes(below) {
			p.spare(below, caller)
		}
	}
	for _, above := range p.order {
		switch {
		case !slices.Contains(above.children, n) || !above.includes(n):
		case above.job != nil:
			p.spare(above, caller)
		default: // a schedule, which would go on if it were spared
			above.holdBack(obstacleIncludes, n)
		}
	}
}
