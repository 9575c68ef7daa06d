package erasure

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/relay"
)

// findRemains looks, after the walk, at what is next to the records that are taken and may have the person's data. It can as well be
// somebody else's, so it is not erased. But the erasure is not complete until a person has decided.
func (p *planner) findRemains(ctx context.Context) error {
	if p.isCut {
		return nil
	}
	for _, n := range slices.Clone(p.order) {
		if !n.isTaken {
			continue
		}
		if err := p.checkDoubtful(ctx, n); err != nil {
			return err
		}
		if err := p.checkParent(ctx, n); err != nil {
			return err
		}
	}
	reader, canScan := p.Reader.(inspect.ErasureReader)
	if !canScan || !p.query.Scan {
		return nil
	}
	if err := p.findSentMeanwhile(ctx, reader); err != nil {
		return err
	}
	if err := p.findUnsent(ctx); err != nil {
		return err
	}
	return p.findNamedSteps(ctx, reader)
}

// findNamedSteps lists the other jobs that have the result of a step that is named after the id. In a batch, such a step is also all
// that is left of a child that was pruned.
func (p *planner) findNamedSteps(ctx context.Context, reader inspect.ErasureReader) error {
	keys, err := reader.ScanSteps(ctx, p.query.ID)
	if err != nil {
		return err
	}
	for _, key := range keys {
		_, step, _ := jobstep.Parse(key.Effect)
		if step != p.query.ID && (p.query.WholeID || isNumber(p.query.ID)) { // many steps are numbered
			continue
		}
		place := occurrence.ReadOccurrence{Scope: jobstep.Scope(key.Namespace), ID: key.Occurrence}
		if p.query.Tenant != "" && p.query.Tenant != place.Scope.Namespace {
			continue
		}
		if err := p.addJobs(ctx, []occurrence.ReadOccurrence{place}); err != nil {
			return err
		}
		n := p.nodes[record.JobSubject(place.ID)]
		if n == nil || n.job == nil || n.isTaken || n.isCaller || n.job.IsErased {
			continue
		}
		whole, _, err := p.Reader.ReadJob(ctx, place)
		if err != nil {
			return err
		}
		if hasResult(whole, step) {
			p.addBatch(n, nil, "One of its steps is named after the id.", fmt.Sprintf(obstacleStep, place.ID))
		}
	}
	return nil
}

// hasResult reports whether a job keeps a result or an error of a step.
func hasResult(job occurrence.Occurrence, step string) bool {
	history, damage := flowstore.Decode(job.Receipts)
	isKept := func(s flowstore.Step) bool { return s.Name == step && (hasContent(s.Outcome) || s.LastError != "") }
	return damage != nil || slices.ContainsFunc(history.Steps, isKept) || hasContent(&flowstore.Outcome{Result: jobstep.ByName(job.Receipts)[step].Result})
}

// addRemaining lists a record that the walk has not taken. above is the taken one that leads to it, or nil.
func (p *planner) addRemaining(n, above *node, why, obstacle string) {
	if above != nil {
		above.taken = append(above.taken, n)
	}
	if n.isTaken {
		return
	}
	n.isTaken, n.hasData = true, true
	n.why, n.obstacle = why, obstacle
	p.order = slices.Insert(p.order, 0, n)
}

// addBatch lists a job that keeps a result of the person's, and can have worked for others too.
func (p *planner) addBatch(n, above *node, why, obstacle string) {
	if p.isCalledBy(n) {
		p.spare(n, n)
		return
	}
	p.addRemaining(n, above, why, obstacle)
	n.isBlockedByOther = true
}

// checkDoubtful keeps a record that has caused one of which nobody knows whose it is. The operator erases one of the two by itself.
func (p *planner) checkDoubtful(ctx context.Context, n *node) error {
	for _, below := range n.doubtful {
		if err := p.readNode(ctx, below); err != nil {
			return err
		}
		if below.isVisited || !below.hasData || n.obstacle != "" {
			continue
		}
		_, names, _ := below.subject.Parse() // the store has made it
		n.obstacle = fmt.Sprintf(obstacleDoubtful, below.subject, names[len(names)-1])
	}
	return nil
}

// checkParent protects the parent of a child flow if only the child is taken, as with a batch for all customers.
func (p *planner) checkParent(ctx context.Context, child *node) error {
	if !child.isFlow() {
		return nil
	}
	id, stepName, isChild := jobstep.ParseChildID(child.job.IdempotencyID)
	if !isChild {
		return nil
	}
	place := occurrence.ReadOccurrence{Scope: child.job.Scope, ID: id}
	if err := p.addJobs(ctx, []occurrence.ReadOccurrence{place}); err != nil {
		return err
	}
	parent := p.nodes[record.JobSubject(id)]
	if parent == nil || parent.job == nil || parent.isVisited || parent.job.IsErased {
		return nil
	}
	whole, _, err := p.Reader.ReadJob(ctx, place)
	if err != nil {
		return err
	}
	history, damage := flowstore.Decode(whole.Receipts)
	var outcome *flowstore.Outcome
	if at := slices.IndexFunc(history.Steps, func(s flowstore.Step) bool { return s.Name == stepName }); at >= 0 {
		outcome = history.Steps[at].Outcome
	}
	isAwaited := !record.HasEnded(whole) && (outcome == nil || !record.HasEnded(child.job.Occurrence))
	if isAwaited && child.obstacle == "" {
		child.obstacle = fmt.Sprintf(obstacleAwaited, parent.subject)
	}
	if damage != nil || hasContent(outcome) {
		p.addBatch(parent, child, fmt.Sprintf("It is the parent of %s.", child.subject), fmt.Sprintf(obstacleParent, id))
	}
	return nil
}

func hasContent(o *flowstore.Outcome) bool {
	return o != nil && (o.Failure != nil || !slices.Contains([]string{"", "null", "{}", `""`}, string(o.Result)))
}

// findUnsent lists the unpublished outbox messages without a key that were committed while a taken job ran. They don't store their
// cause, and would else be sent after an erasure that was called complete. Only a scan looks for them.
func (p *planner) findUnsent(ctx context.Context) error {
	jobs := slices.DeleteFunc(slices.Clone(p.order), func(n *node) bool { return n.job == nil || !n.isTaken || n.until.IsZero() })
	if len(jobs) == 0 {
		return nil
	}
	unsent, err := p.listUnsent(ctx)
	if err != nil {
		return err
	}
	listed := 0
	for _, e := range unsent {
		at := slices.IndexFunc(jobs, func(n *node) bool { return n.mayHaveSent(e.RequestedAt) })
		if at < 0 || listed == mostLeftAlone {
			continue
		}
		n := p.addSubject(countersign.NewSubject(countersign.EffectSubject, e.Owner, e.Effect.ID))
		if n.isVisited || hasOtherID(n.names, p.query.ID) {
			continue
		}
		if err := p.readNode(ctx, n); err != nil {
			return err
		}
		if n.hasData {
			p.addRemaining(n, jobs[at], fmt.Sprintf("It was sent while %s ran.", jobs[at].subject), obstacleUnsent)
			listed++
		}
	}
	return nil
}

// mayHaveSent reports whether a job was probably running at a time. The store does not keep when its attempts ran, and all of a long
// life would take in everybody's messages. So only its first minute counts, and the last one before its end.
func (n *node) mayHaveSent(at time.Time) bool {
	start := n.from
	if n.job.NotBefore.After(start) {
		start = n.job.NotBefore
	}
	isEarly := isBetween(at, start, start.Add(record.RecordedWithin))
	isLate := !n.job.EndedAt.IsZero() && at.After(n.job.EndedAt.Add(-record.RecordedWithin))
	return isBetween(at, n.from, n.until) && (isEarly || isLate)
}

// listUnsent returns the pending and the parked outbox messages that have no key.
func (p *planner) listUnsent(ctx context.Context) (all []inspect.Effect, err error) {
	hasNoKey := func(owner string) bool { return reserved.KeyOf(owner) == "" }
	for req := (inspect.ListEffects{Limit: pageSize}); ; {
		page, next, err := p.Reader.ListEffects(ctx, req)
		if err != nil {
			return nil, err
		}
		all = append(all, slices.DeleteFunc(page, func(e inspect.Effect) bool { return !hasNoKey(e.Owner) })...)
		if req.After = next; next == "" {
			break
		}
	}
	for req := (relay.ListParked{}); ; {
		page, err := p.DB.ListParked(ctx, req)
		if err != nil {
			return nil, err
		}
		for _, parked := range page.Parked {
			if !hasNoKey(parked.Owner) {
				continue
			}
			e, err := p.ReadEffect(ctx, parked.Owner, parked.Effect.ID) // for the time of its commit
			if err != nil && !record.IsGone(err) {
				return nil, err
			}
			all = append(all, inspect.Effect{Owner: parked.Owner, EffectStatus: e})
		}
		if req.After = page.Next; page.Next == "" {
			return all, nil
		}
	}
}
