package erasure

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/ops/internal/decision"
	"github.com/countersign/countersign/ops/internal/record"
)

// linkScanTimeout limits the scan with which [Erase] checks a plan that was made without one.
const linkScanTimeout = 10 * time.Second

// protectLinks returns a planner whose erasure hides nothing from a later scan: one that has scanned, or p with more obstacles.
func (p *planner) protectLinks(ctx context.Context) (*planner, error) {
	_, canScan := p.Reader.(inspect.ErasureReader)
	cutsLink := func(n *node) bool { return n.obstacle == "" && n.cutsLink(p.query.ID) }
	if p.query.Scan || p.isCut || !canScan || !slices.ContainsFunc(p.order, cutsLink) {
		return p, nil
	}
	if !p.query.Bounded {
		q := p.query
		q.Scan = true
		limited, cancel := context.WithTimeout(ctx, linkScanTimeout)
		defer cancel()
		scanned, err := newPlanner(limited, p.Store, q, nil)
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

func checkDecision(d decision.Decision, plan Plan) error {
	switch {
	case d.Action != record.Erase:
		return &countersign.MalformedError{Field: "action", Reason: "must be erase, or empty"}
	case d.DryRun:
		return &countersign.MalformedError{Field: "dry run", Reason: "is not needed: the plan says what would be done"}
	case d.Seen != "" && d.Seen != plan.Seen:
		return &countersign.MalformedError{Field: "seen", Reason: "is not that of the plan: read its records again, and confirm it by its Seen"}
	}
	d.Subject = record.OwnerSubject("any") // so that a wrong operator is refused before the first record
	return cmp.Or(d.Check(), d.CheckForAll(0))
}

// A run is one call of [Erase].
type run struct {
	*planner
	first    *planner // the search as the plan has made it; the other one can have scanned in addition
	decision decision.Decision
	failures map[countersign.Subject]error // the store's refusals
	ended    []*node                       // jobs that the run has cancelled
	outcome  Outcome
}

// keepOthers keeps the records that the operator has not agreed to.
func (r *run) keepOthers(plan Plan, isConfirmed bool) {
	isAgreed := map[countersign.Subject]bool{}
	for _, rec := range plan.Records {
		isAgreed[rec.Subject] = rec.Obstacle == ""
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

func (r *run) eraseInOrder(ctx context.Context, progress func(erased int) bool) error {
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
		case decision.IsRefusal(err) || errors.Is(err, errors.ErrUnsupported):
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
func (r *run) erase(ctx context.Context, n *node) error {
	if n.job != nil && !record.HasEnded(n.job.Occurrence) {
		now, err := r.ReadJobHead(ctx, n.job.ID)
		if err != nil && !record.IsGone(err) {
			return err
		}
		if err == nil && now.Epoch != n.job.Epoch {
			return r.ChangedError(n.subject)
		}
	}
	d := r.decision
	d.Subject = n.subject
	err := decision.CarryOut(ctx, r.View, d)
	isUnknown := errors.Is(err, record.ErrUnknown)
	closed, isClosed := errors.AsType[*durable.ClosedError](err)
	if isUnknown || (isClosed && closed.ErasedBy != "") { // retention or another operator was faster
		return nil
	}
	return err
}

// noteErased counts a record, and the jobs that the store has erased with it.
func (r *run) noteErased(n *node) {
	r.outcome.Erased++
	if n.job != nil && !record.HasEnded(n.job.Occurrence) {
		r.ended = append(r.ended, n)
	}
	for _, below := range n.taken {
		if below.erasedWith == n {
			r.noteErased(below)
		}
	}
}

// lookAgain completes the outcome. A worker can have claimed a job just before its erasure, so the search also starts from those jobs.
func (r *run) lookAgain(ctx context.Context, preview Plan) error {
	p, err := newPlanner(ctx, r.Store, r.query, r.ended)
	if err != nil {
		return err
	}
	remains, err := p.plan(ctx)
	if err != nil {
		return err
	}
	for at := range remains.Records {
		rec := &remains.Records[at]
		failure := r.failures[rec.Subject]
		hasChanged := errors.Is(failure, record.ErrChanged)
		before := r.nodes[rec.Subject]
		switch {
		case rec.Obstacle != "":
		case before != nil && (before.obstacle == obstacleUnscanned || before.obstacle == obstaclePart || before.isBlockedByOther):
			rec.Obstacle = before.obstacle
		case before != nil && r.first.nodes[rec.Subject] == nil:
			rec.Obstacle = obstacleScanned
		case failure != nil && !hasChanged:
			rec.Obstacle = obstacleRefused
			rec.Error = failure.Error()
		default:
			rec.Obstacle = obstacleNew
		}
	}
	unattributed, err := r.unattributedRecords(ctx) // the preview lacks them if it had no scan
	if err != nil {
		return err
	}
	for _, rec := range slices.Concat(unattributed, preview.LeftAlone) { // the erased records no longer lead to them
		if !slices.ContainsFunc(remains.LeftAlone, func(other Record) bool { return other.Subject == rec.Subject }) {
			remains.LeftAlone = append(remains.LeftAlone, rec)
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
	isUncertain := slices.ContainsFunc(remains.LeftAlone, func(rec Record) bool { return rec.MayHaveData })
	r.outcome.IsComplete = len(remains.Records) == 0 && !remains.IsCut && !remains.IsPartial && !isUncertain
	return nil
}
