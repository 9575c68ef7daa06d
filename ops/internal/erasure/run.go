package ops

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port/inspect"
)

// linkScanTimeout limits the scan with which [EraseAll] checks a plan that was made without one.
const linkScanTimeout = 10 * time.Second

// protectLinks returns a planner whose erasure hides nothing from a later scan: one that has scanned, or p with more obstacles.
func (p *planner) protectLinks(ctx context.Context) (*planner, error) {
	_, canScan := p.reader.(inspect.ErasureReader)
	cutsLink := func(n *node) bool { return n.obstacle == "" && n.cutsLink(p.query.ID) }
	if p.query.Scan || p.isCut || !canScan || !slices.ContainsFunc(p.order, cutsLink) {
		return p, nil
	}
	if !p.query.Bounded {
		q := p.query
		q.Scan = true
		limited, cancel := context.WithTimeout(ctx, linkScanTimeout)
		defer cancel()
		scanned, err := newPlanner(limited, p.db, q, nil)
		if err == nil || limited.Err() == nil || ctx.Err() != nil {
			return scanned, err
		}
	}
	for _, n := range p.order {
		if cutsLink(n) {
			n.obstacle = obstacleUnscanned
		}
	}
	p.holdBack()
	return p, nil
}

func (d Decision) checkErasure(plan ErasurePlan) error {
	switch {
	case d.Action != Erase:
		return &countersign.MalformedError{Field: "action", Reason: "must be erase, or empty"}
	case d.DryRun:
		return &countersign.MalformedError{Field: "dry run", Reason: "is not needed: the plan says what would be done"}
	case d.Seen != "" && d.Seen != plan.Seen:
		return &countersign.MalformedError{Field: "seen", Reason: "is not that of the plan: read its records again, and confirm it by its Seen"}
	}
	d.Subject = ownerSubject("any") // so that a wrong operator is refused before the first record
	_, _, err := d.act()
	return cmp.Or(err, d.checkForAll(0))
}

// An erasureRun is one call of [EraseAll].
type erasureRun struct {
	*planner
	first    *planner // the search as the plan has made it; the other one can have scanned in addition
	decision Decision
	failures map[countersign.Subject]error // the store's refusals
	ended    []*node                       // jobs that the run has cancelled
	outcome  ErasureOutcome
}

// keepOthers keeps the records that the operator has not agreed to.
func (r *erasureRun) keepOthers(plan ErasurePlan, isConfirmed bool) {
	isAgreed := map[countersign.Subject]bool{}
	for _, record := range plan.Records {
		isAgreed[record.Subject] = record.Obstacle == ""
	}
	for _, n := range r.order {
		switch {
		case !n.needsErasure() || n.obstacle != "":
		case !isAgreed[n.subject]:
			n.obstacle = obstacleNew
		case n.needsConfirmation() && !isConfirmed:
			n.obstacle = obstaclePart
		}
	}
	r.holdBack()
}

func (r *erasureRun) eraseInOrder(ctx context.Context, progress func(erased int) bool) error {
	for _, n := range r.order {
		r.holdBackOne(n) // the store can have refused a record below it
		if !n.needsErasure() || n.obstacle != "" || n.erasedWith != nil {
			continue
		}
		if r.outcome.IsStopped {
			return nil
		}
		err := r.erase(ctx, n)
		switch {
		case err == nil:
			r.noteErased(n)
		case isRefusal(err) || errors.Is(err, errors.ErrUnsupported):
			n.obstacle = obstacleRefused
			r.failures[n.subject] = err
		default:
			return err
		}
		r.outcome.IsStopped = progress != nil && !progress(r.outcome.Erased)
	}
	r.outcome.IsStopped = false // nothing was left out
	return nil
}

// erase erases one record. A job that has run since the search stays, because it can have recorded jobs to which only it leads.
func (r *erasureRun) erase(ctx context.Context, n *node) error {
	if n.job != nil && !hasEnded(n.job.Occurrence) {
		now, err := r.readJobHead(ctx, n.job.ID)
		if err != nil && !isGone(err) {
			return err
		}
		if err == nil && now.Epoch != n.job.Epoch {
			return &ChangedError{Subject: n.subject}
		}
	}
	d := r.decision
	d.Subject = n.subject
	err := r.do(ctx, d, nil)
	_, isUnknown := errors.AsType[*UnknownSubjectError](err)
	closed, isClosed := errors.AsType[*durable.ClosedError](err)
	if isUnknown || (isClosed && closed.ErasedBy != "") { // retention or another operator was faster
		return nil
	}
	return err
}

// noteErased counts a record, and the jobs that the store has erased with it.
func (r *erasureRun) noteErased(n *node) {
	r.outcome.Erased++
	if n.job != nil && !hasEnded(n.job.Occurrence) {
		r.ended = append(r.ended, n)
	}
	for _, below := range n.taken {
		if below.erasedWith == n {
			r.noteErased(below)
		}
	}
}

// lookAgain completes the outcome. A worker can have claimed a job just before its erasure, so the search also starts from those jobs.
func (r *erasureRun) lookAgain(ctx context.Context, preview ErasurePlan) error {
	p, err := newPlanner(ctx, r.db, r.query, r.ended)
	if err != nil {
		return err
	}
	remains, err := p.plan(ctx)
	if err != nil {
		return err
	}
	for at := range remains.Records {
		record := &remains.Records[at]
		failure := r.failures[record.Subject]
		_, hasChanged := errors.AsType[*ChangedError](failure)
		before := r.nodes[record.Subject]
		switch {
		case record.Obstacle != "":
		case before != nil && (before.obstacle == obstacleUnscanned || before.obstacle == obstaclePart || before.isHeldBack):
			record.Obstacle = before.obstacle
		case before != nil && r.first.nodes[record.Subject] == nil:
			record.Obstacle = obstacleScanned
		case failure != nil && !hasChanged:
			record.Obstacle = obstacleRefused
			record.Error = failure.Error()
		default:
			record.Obstacle = obstacleNew
		}
	}
	unattributed, err := r.unattributedRecords(ctx) // the preview lacks them if it had no scan
	if err != nil {
		return err
	}
	for _, record := range slices.Concat(unattributed, preview.LeftAlone) { // the erased records no longer lead to them
		if !slices.ContainsFunc(remains.LeftAlone, func(other ErasureRecord) bool { return other.Subject == record.Subject }) {
			remains.LeftAlone = append(remains.LeftAlone, record)
		}
	}
	// The erased records no longer lead to where the earlier searches have stopped.
	gaps := r.gaps()
	if preview.IsPartial && len(gaps) == 0 && !remains.IsPartial {
		gaps = []string{unknownEarlier}
	}
	for _, gap := range gaps {
		remains.IsPartial = true
		if !slices.Contains(remains.Unknown, gap) {
			remains.Unknown = append(remains.Unknown, gap)
		}
	}
	remains.Warnings = nil
	r.outcome.Remains = remains
	r.outcome.Caller = cmp.Or(r.caller, p.caller)
	isUncertain := slices.ContainsFunc(remains.LeftAlone, func(record ErasureRecord) bool { return record.MayHaveData })
	r.outcome.IsComplete = len(remains.Records) == 0 && !remains.IsCut && !remains.IsPartial && !isUncertain
	return nil
}
