package erasure

import (
	"cmp"
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/pasted"
	"github.com/countersign/countersign/internal/valid"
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

// A mistake in the query finds nothing, and an erasure that finds nothing is complete. So the usual mistakes are repaired or refused.

// searchTypedID searches for an id as it is, or else without the white space or byte order mark pasted with it.
func searchTypedID(ctx context.Context, s record.Store, q model.ErasureQuery) (*planner, error) {
	trimmed := pasted.Trim(q.ID)
	if trimmed != q.ID && checkQuery(q) == nil {
		p, err := newPlanner(ctx, s, q, start{})
		if err != nil || p.hasWholeMatch() {
			return p, err
		}
	}
	q.ID = trimmed
	if err := checkQuery(q); err != nil {
		return nil, err
	}
	return newPlanner(ctx, s, q, start{})
}

func (p *planner) hasWholeMatch() bool {
	return slices.ContainsFunc(p.found, func(n *node) bool { return n.match == wholeMatch && !n.isCause })
}

func (p *planner) checkTenant(ctx context.Context) error {
	tenant := p.query.Tenant
	if tenant == "" || p.isSendingTenant || slices.ContainsFunc(p.found, func(n *node) bool { return n.tenant == tenant }) {
		return nil
	}
	scopes, err := p.Scopes(ctx)
	if err != nil || slices.ContainsFunc(scopes, func(s countersign.Scope) bool { return s.Namespace == tenant }) {
		return err
	}
	reason := "has no jobs or schedules in this store: check its name, or scan if it has only outbox messages"
	if p.query.Scan {
		reason = "has no jobs, schedules or outbox messages in this store: check its name"
	}
	return &countersign.MalformedError{Field: "tenant", Reason: reason}
}

// refuseSubject refuses an id that no record has, and that is the subject of one, or the shortened subject of a job.
func (p *planner) refuseSubject(ctx context.Context) error {
	if p.hasWholeMatch() {
		return nil
	}
	job, isJob := strings.CutPrefix(strings.TrimSuffix(p.query.ID, "…"), countersign.JobSubject+"/")
	if !isJob || len(job) < record.ShortIDDigits || !record.IsHex(job) {
		i, err := p.Read(ctx, countersign.Subject(p.query.ID))
		if record.IsGone(err) || i.State == record.StateNotAnswered {
			return nil
		}
		if err != nil {
			return err
		}
	}
	return &countersign.MalformedError{Field: "id", Reason: "is a record name: give your own id of the person, or erase that one record by its name"}
}

// defaultErasureLimit is the default of [model.ErasureQuery].Limit.
const defaultErasureLimit = 5_000

func checkQuery(q model.ErasureQuery) error {
	if q.Limit < 0 {
		return &countersign.MalformedError{Field: "limit", Reason: "is negative"}
	}
	return cmp.Or(countersign.CheckIdentity("id", q.ID), valid.Text("tenant", q.Tenant, countersign.MaxIdentityBytes))
}

func limitOf(q model.ErasureQuery) int { return cmp.Or(q.Limit, defaultErasureLimit) }

func limitError(q model.ErasureQuery) error {
	limit := int64(limitOf(q))
	return &countersign.LimitError{Field: "the part of the erasure that was read", Unit: "items", Limit: limit, Actual: limit + 1}
}
