package erasure

import (
	"cmp"
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/decision"
	"github.com/countersign/countersign/ops/internal/record"
)

// A Query is an ops.ErasureQuery.
type Query struct {
	ID      string
	Tenant  string
	Scan    bool
	Bounded bool
	WholeID bool
	Limit   int
}

// A Plan is an ops.ErasurePlan.
type Plan struct {
	Query
	Records, LeftAlone      []Record
	Warnings, Unknown, Kept []string
	IsCut, IsPartial        bool
	Seen                    string
}

// A Record is an ops.ErasureRecord.
type Record struct {
	record.Item
	Why, Consequence, Obstacle               string
	EndsWork, NeedsConfirmation, MayHaveData bool
}

// An Outcome is an ops.ErasureOutcome.
type Outcome struct {
	Erased                int
	IsStopped, IsComplete bool
	Caller                countersign.Subject
	Remains               Plan
}

// NewPlan searches for the records of an id, and changes nothing: see ops.PlanErasure.
func NewPlan(ctx context.Context, s record.Store, q Query) (Plan, error) {
	p, err := searchTypedID(ctx, s, q)
	if err != nil {
		return Plan{}, err
	}
	if err := cmp.Or(p.checkTenant(ctx), p.refuseSubject(ctx)); err != nil {
		return Plan{}, err
	}
	plan, err := p.plan(ctx)
	if plan.ID != q.ID && len(plan.Records) > 0 {
		plan.Warnings = append(plan.Warnings, "No record has the id with the white space around it. These have it without.")
	}
	return plan, err
}

// Erase erases the records of a plan, and searches again: see ops.EraseAll.
func Erase(ctx context.Context, s record.Store, d decision.Decision, plan Plan, progress func(erased int) bool) (Outcome, error) {
	d.Action = cmp.Or(d.Action, record.Erase)
	if err := cmp.Or(checkQuery(plan.Query), checkDecision(d, plan)); err != nil {
		return Outcome{}, err
	}
	isConfirmed := d.Seen != ""
	d.Seen = "" // it is not that of a record
	p, err := searchToErase(ctx, s, plan.Query, start{})
	if err != nil {
		return Outcome{}, err
	}
	if plan.IsCut || p.isCut {
		return Outcome{}, limitError(plan.Query)
	}
	r := newRun(p, d)
	r.keepOthers(plan, isConfirmed)
	if err := r.eraseInOrder(ctx, progress); err != nil || r.outcome.IsStopped {
		return r.outcome, err
	}
	err = r.lookAgain(ctx, plan)
	return r.outcome, err
}
