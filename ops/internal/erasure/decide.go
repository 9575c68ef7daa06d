package erasure

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/valid"
	"github.com/countersign/countersign/ops/internal/decision"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// Decide erases listed records, or notes that they are somebody else's: see ops.DecideErasure.
func Decide(ctx context.Context, s record.Store, d model.Decision, q model.ErasureQuery, subjects []countersign.Subject) error {
	if err := cmp.Or(checkQuery(q), checkChoice(d, subjects)); err != nil {
		return err
	}
	var start start
	if d.Action == model.Erase {
		start.chosen = subjects
	}
	p, err := searchToErase(ctx, s, q, start)
	if err != nil {
		return err
	}
	if p.isCut {
		return limitError(q)
	}
	for _, subject := range subjects {
		if n := p.nodes[subject]; n == nil || !n.hasData || !n.isListed && !n.isKept && !n.isChosen {
			return refusal(d, subject, "The erasure of this id does not list it. Look at its plan again.")
		}
	}
	if d.Action == model.Keep {
		return p.keep(ctx, d, subjects)
	}
	return p.eraseChosen(ctx, d)
}

func checkChoice(d model.Decision, subjects []countersign.Subject) error {
	switch {
	case d.Action != model.Erase && d.Action != model.Keep:
		return &countersign.MalformedError{Field: "action", Reason: "must be erase or keep"}
	case len(subjects) == 0:
		return &countersign.MalformedError{Field: "subjects", Reason: "are missing: name the listed records that you decide about"}
	}
	return cmp.Or(checkSignature(d), valid.Text("reason", d.Reason, audit.MaxReasonBytes-len(keptNote)-markDigits))
}

func refusal(d model.Decision, subject countersign.Subject, why string) error {
	return decision.NotOffered(d.Action, model.Item{Note: fmt.Sprintf("%s: %s", subject, why)})
}

// choose takes a listed record, and all that is erased together with it.
func (n *node) choose() {
	if n.isChosen {
		return
	}
	n.isChosen = true
	n.isTaken = true
	n.isListed = false
	for _, below := range n.children {
		if n.includes(below) {
			below.choose()
		}
	}
}

// eraseChosen erases nothing unless it can erase all of them.
func (p *planner) eraseChosen(ctx context.Context, d model.Decision) error {
	for _, n := range p.order {
		if n.needsErasure() && !n.isChosen {
			n.obstacle = obstacleNew
		}
	}
	p.holdBack()
	for _, n := range p.order {
		if n.isChosen && n.hasData && n.obstacle != "" {
			return refusal(d, n.subject, n.obstacle)
		}
	}
	if d.DryRun {
		return nil
	}
	d.Seen = ""
	r := newRun(p, d)
	if err := r.eraseInOrder(ctx, nil); err != nil {
		return err
	}
	for _, n := range p.order {
		if err := r.failures[n.subject]; err != nil {
			return err
		}
	}
	return nil
}

// The entry in the audit log is all that is stored of the decision to keep a record. Its reason ends with a mark, because the decision
// holds only for one id, and for the record as it was. The mark is a hash, so that the log does not get the person's id.
const (
	keptNote   = " - not this person's, for the erasure with the mark "
	markDigits = 16
)

func (p *planner) markOf(n *node) string {
	return digest.Of("countersign/erasure/kept/v1", p.query.ID, p.query.Tenant, string(n.subject), n.version)[:markDigits]
}

func (p *planner) keep(ctx context.Context, d model.Decision, subjects []countersign.Subject) error {
	for _, subject := range subjects {
		n := p.nodes[subject]
		if n.isKept || d.DryRun {
			continue
		}
		act := audit.Act{Operator: d.Operator, Action: string(model.Keep), Subject: subject, Reason: d.Reason + keptNote + p.markOf(n)}
		if err := p.DB.RecordAct(ctx, act); err != nil {
			return err
		}
		n.isKept = true
	}
	return nil
}

// findKeeper returns the operator who has said that a record is somebody else's, or "". The first call reads the audit log.
func (p *planner) findKeeper(ctx context.Context, n *node) (string, error) {
	if slices.Contains(p.start.chosen, n.subject) { // an operator has changed their mind
		return "", nil
	}
	if p.keepers == nil {
		if err := p.readKeepers(ctx); err != nil {
			return "", err
		}
	}
	return p.keepers[p.markOf(n)], nil
}

func (p *planner) readKeepers(ctx context.Context) error {
	p.keepers = map[string]string{}
	for req := (audit.ListActs{Limit: pageSize}); ; {
		page, err := p.DB.ListActs(ctx, req)
		if err != nil {
			return err
		}
		for _, act := range page.Acts {
			if at := strings.LastIndex(act.Reason, keptNote); at >= 0 && act.Action == string(model.Keep) {
				p.keepers[act.Reason[at+len(keptNote):]] = act.Operator
			}
		}
		if req.After = page.Next; page.Next == "" {
			return nil
		}
	}
}
