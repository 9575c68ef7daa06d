package erasure

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/receipt"
)

// An orphan is a record whose cause is a job that retention has deleted. A flow that has lost its children that way keeps only the time
// until which they ran. So a scan lists the orphans of that time, although other deleted jobs can have caused them too.
//
// The flows among the orphans add no times of their own. In a busy store these would overlap, until all orphans were listed.

// findFamilies returns the lifetimes of the flows that the walk has met, and whose children are deleted.
func (p *planner) findFamilies() timeline {
	var lifetimes []sendingTime
	for _, n := range p.order {
		if n.job == nil || n.isKept {
			continue
		}
		until := n.job.FamilyUntil
		if n.hasLostChildren && n.until.After(until) { // the row notes only those that were deleted after the flow's end
			until = n.until
		}
		if !until.IsZero() {
			lifetimes = append(lifetimes, sendingTime{from: n.job.RecordedAt, until: until, sender: n})
		}
	}
	return newTimeline(lifetimes)
}

func whyOrphan(flow *node) string {
	return fmt.Sprintf("Retention has deleted the job that caused it, which can have been a child of %s.", flow.subject)
}

// findOrphans adds the jobs that a deleted member of the families may have recorded.
func (p *planner) findOrphans(ctx context.Context, reader inspect.ErasureReader, scopes []countersign.Scope, families timeline) (orphans []*node, err error) {
	if len(families) == 0 {
		return nil, nil
	}
	places, err := reader.ScanOrphans(ctx, scopes, func(scope countersign.Scope, recordedAt time.Time) bool {
		return !p.excludesTenant(scope.Namespace) && families.senderAt(recordedAt) != nil
	})
	if err != nil {
		return nil, err
	}
	if err := p.addJobs(ctx, places); err != nil {
		return nil, err
	}
	for _, place := range places {
		if n := p.nodes[record.JobSubject(place.ID)]; n != nil && n.job != nil && !p.isWalked(n.subject) {
			orphans = append(orphans, n)
		}
	}
	return orphans, nil
}

// suspectOrphans returns the jobs that still have content. A job without any is not worth a decision, so the records that it has caused
// take its place. A scan must have added those.
func (p *planner) suspectOrphans(ctx context.Context, orphans []*node, families timeline) (suspects []suspect, err error) {
	isSeen := map[*node]bool{}
	for _, orphan := range orphans {
		flow := families.senderAt(orphan.job.RecordedAt)
		if flow == nil { // it was replaced since the scan
			continue
		}
		for next := []*node{orphan}; len(next) > 0; next = next[1:] {
			n := next[0]
			if isSeen[n] || p.isWalked(n.subject) {
				continue
			}
			isSeen[n] = true
			isEmpty, err := p.isEmptyJob(ctx, n)
			switch {
			case err != nil:
				return nil, err
			case isEmpty:
				next = append(next, p.below[n.subject]...)
			case n == orphan:
				suspects = append(suspects, suspect{node: n, why: whyOrphan(flow), sender: flow})
			default:
				why := fmt.Sprintf("It goes back to %s, which a deleted child of %s can have recorded.", orphan.subject, flow.subject)
				suspects = append(suspects, suspect{node: n, why: why, sender: flow})
			}
		}
	}
	return suspects, nil
}

// isEmptyJob reports whether a record is a pruned job without a response in its effect receipts, which are never pruned.
func (p *planner) isEmptyJob(ctx context.Context, n *node) (bool, error) {
	if n.job == nil || !n.job.IsPruned {
		return false, nil
	}
	whole, _, err := p.Reader.ReadJob(ctx, p.PlaceOf(n.job.ID))
	if record.IsGone(err) {
		return true, nil
	}
	return !slices.ContainsFunc(whole.Receipts, func(r receipt.Receipt) bool { return len(r.Response) > 0 }), err
}
