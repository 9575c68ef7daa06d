package console

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/ops"
)

// An auditPage is the data of audit.html.
type auditPage struct {
	Acts  []auditRow
	Pager pager
}

type auditRow struct {
	At                       time.Time
	Operator, Action, Reason string
	Record                   record
}

func showAudit(r *request) (response, error) {
	after := r.query.Get("after")
	page, err := r.store.acts(r.Context(), after, pageSize)
	if err != nil {
		return response{}, err
	}
	acts, err := r.store.nameActs(r.Context(), page.Acts)
	if err != nil {
		return response{}, err
	}
	var data auditPage
	for _, act := range acts {
		rec := recordOfAct(act)
		data.Acts = append(data.Acts, auditRow{At: act.At, Operator: act.Operator, Action: actLabel(rec.Kind, act.Action), Reason: act.Reason, Record: rec})
	}
	if after != "" {
		data.Pager.FirstURL = auditLink
	}
	if page.Next != "" {
		data.Pager.NextURL = extend(auditLink, "after", page.Next)
	}
	return response{template: "audit", title: "Audit log", section: auditLink, data: data}, nil
}

func (s operatorStore) nameActs(ctx context.Context, acts []audit.Act) ([]ops.Act, error) {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	return ops.NameActs(ctx, s.db, acts)
}

// recordOfAct names a record by its user's id, unless it was erased. Its link then still leads to the proof of that.
func recordOfAct(act ops.Act) record {
	rec := recordOf(act.Subject)
	rec.Label = cmp.Or(act.Title, rec.Label)
	hasOwnID := rec.Kind != countersign.JobSubject && rec.Aside == "" // that of a job and of its calls is a hash
	if act.IsGone && hasOwnID && rec.URL != "" {
		rec.Label = kindName(rec.Kind) + " that is erased or deleted"
	}
	return rec
}

// otherActs are the words for the acts that have no button of their own among the verbs.
var otherActs = map[string]string{
	string(ops.Erase): "Erased", string(ops.Close): "Closed", "configure": "Limits changed", "replay": "Replayed", "resolve": "Resolved",
}

// actLabel names what an operator has done with a kind of records. Applications can record actions of their own.
func actLabel(kind, action string) string {
	if kind == countersign.EffectSubject && action == string(ops.Run) {
		return sendNow.Label // a relay sends it, so "Sent" could be untrue
	}
	v, _ := verbFor(kind, ops.Action(action))
	return cmp.Or(v.Done, otherActs[action], sentence(action))
}
