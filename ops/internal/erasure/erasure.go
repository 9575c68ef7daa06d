package erasure

import (
	"cmp"
	"context"
	"log/slog"

	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// NewPlan searches for the records of an id, and changes nothing: see ops.PlanErasure.
func NewPlan(ctx context.Context, s record.Store, q model.ErasureQuery) (model.ErasurePlan, error) {
	p, err := searchTypedID(ctx, s, q)
	if err != nil {
		return model.ErasurePlan{}, err
	}
	if err := cmp.Or(p.checkTenant(ctx), p.refuseSubject(ctx)); err != nil {
		return model.ErasurePlan{}, err
	}
	plan, err := p.plan(ctx)
	if plan.ID != q.ID && len(plan.Records) > 0 {
		plan.Warnings = append(plan.Warnings, "No record has the id with the white space around it. These have it without.")
	}
	return plan, err
}

// Erase erases the records of a plan, and searches again: see ops.EraseAll.
func Erase(ctx context.Context, s record.Store, d model.Decision, plan model.ErasurePlan, progress func(erased int) bool) (model.ErasureOutcome, error) {
	d.Action = cmp.Or(d.Action, model.Erase)
	if err := cmp.Or(checkQuery(plan.ErasureQuery), checkDecision(d, plan)); err != nil {
		return model.ErasureOutcome{}, err
	}
	isConfirmed := d.Seen != ""
	d.Seen = "" // it is not that of a record
	p, err := searchToErase(ctx, s, plan.ErasureQuery, start{})
	if err != nil {
		return model.ErasureOutcome{}, err
	}
	if plan.IsCut || p.isCut {
		return model.ErasureOutcome{}, limitError(plan.ErasureQuery)
	}
	r := newRun(p, d)
	if isUnchanged := r.keepOthers(plan, isConfirmed); isUnchanged {
		if err := r.eraseInOrder(ctx, progress); err != nil || r.outcome.IsStopped {
			return r.outcome, err
		}
	}
	if err := r.lookAgain(ctx, plan); err != nil {
		return r.outcome, err
	}
	logRemains(ctx, r.outcome)
	return r.outcome, nil
}

// logRemains warns if an erasure has left data behind, because a program may look only at the error. The line has neither the id nor
// the name of a record: logs outlive the erasure.
func logRemains(ctx context.Context, o model.ErasureOutcome) {
	if o.IsComplete && len(o.Remains.LeftAlone) == 0 {
		return
	}
	slog.WarnContext(ctx, "ops: an erasure by id has left data behind: read Remains in the outcome of EraseAll, or run countersign erase -dry-run -id with the same id",
		"complete", o.IsComplete, "erased", o.Erased, "remaining", len(o.Remains.Records), "left_alone", len(o.Remains.LeftAlone))
}
