package console

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/operating/pasted"
	"github.com/countersign/countersign/ops"
)

// An auditPage is the data of audit.html.
type auditPage struct {
	Form  auditForm
	Acts  []auditRow
	IsCut bool // see [ops.ActPage]
	Pager pager
}

// An auditForm has the fields of the filter, as the operator has typed them.
type auditForm struct {
	Operator, Action, Record, Since, Until string

	Actions   []actionChoice
	ClearURL  string // empty if no field is set
	Objection string // why the filter was not accepted
}

type actionChoice struct{ Value, Label string }

type auditRow struct {
	At                       time.Time
	Operator, Action, Reason string
	Record                   record

	// These narrow the page's filter to the row's operator, action or record. The last is empty if the filter has that record.
	OperatorURL, ActionURL, RecordURL string
}

func showAudit(r *request) (response, error) {
	f, err := r.actFilter()
	var page ops.ActPage
	if err == nil {
		page, err = r.store.acts(r.Context(), f)
	}
	data := &auditPage{Form: r.auditForm(f), IsCut: page.IsCut}
	res := response{template: "audit", title: "Audit log", section: auditLink, data: data}
	if objection, isTyped := objectionToFilter(err); isTyped {
		data.Form.Objection = objection
		res.status = http.StatusBadRequest
		return res, nil
	}
	if err != nil {
		return response{}, err
	}
	for _, act := range page.Acts {
		data.Acts = append(data.Acts, auditRowOf(act, f))
	}
	if f.After != "" {
		data.Pager.FirstURL = actsLink(f)
	}
	if page.Next != "" {
		data.Pager.NextURL = extend(actsLink(f), "after", page.Next)
	}
	return res, nil
}

// actFilter returns the filter in the query. If a time is wrong, the error is a [*countersign.MalformedError], and the result has the
// other fields.
func (r *request) actFilter() (f ops.ActFilter, err error) {
	f = ops.ActFilter{
		Operator: r.query.Get("operator"),
		Action:   ops.Action(r.query.Get("action")),
		Record:   pasted.Trim(r.query.Get("record")), // as in a search
		After:    r.query.Get("after"),
		Newest:   true,
		Limit:    pageSize,
	}
	f.Since, err = r.timeOf("since")
	if err != nil {
		return f, err
	}
	f.Until, err = r.timeOf("until")
	return f, cmp.Or(err, checkPeriod(f.Since, f.Until))
}

// actsLink leads to the first page of a filter.
func actsLink(f ops.ActFilter) string {
	return extend(auditLink, "operator", f.Operator, "action", string(f.Action), "record", f.Record, "since", timeParameter(f.Since), "until", timeParameter(f.Until))
}

func (r *request) auditForm(f ops.ActFilter) auditForm {
	form := auditForm{Operator: f.Operator, Action: string(f.Action), Record: f.Record, Since: r.query.Get("since"), Until: r.query.Get("until")}
	form.Actions = actionChoices(form.Action)
	if form.Operator+form.Action+form.Record+form.Since+form.Until != "" {
		form.ClearURL = auditLink
	}
	return form
}

// actionChoices returns the actions that the library records, and the chosen one, which can be the application's.
func actionChoices(chosen string) (choices []actionChoice) {
	actions := slices.Collect(maps.Keys(otherActs))
	for action := range verbs {
		if action != ops.Abort { // the log has it as a cancellation
			actions = append(actions, string(action))
		}
	}
	if chosen != "" {
		actions = append(actions, chosen)
	}
	for _, action := range actions {
		choices = append(choices, actionChoice{Value: action, Label: actLabel(record{}, action)})
	}
	slices.SortFunc(choices, func(a, b actionChoice) int {
		return cmp.Or(cmp.Compare(a.Label, b.Label), cmp.Compare(a.Value, b.Value))
	})
	return slices.Compact(choices)
}

func auditRowOf(act ops.Act, f ops.ActFilter) auditRow {
	rec := recordOfAct(act)
	row := auditRow{At: act.At, Operator: act.Operator, Action: actLabel(rec, act.Action), Reason: act.Reason, Record: rec}
	ofOperator, ofAction, ofRecord := f, f, f
	ofOperator.Operator = act.Operator
	ofAction.Action = ops.Action(act.Action)
	ofRecord.Record = string(act.Subject)
	row.OperatorURL = actsLink(ofOperator)
	row.ActionURL = actsLink(ofAction)
	if ofRecord.Record != "" && ofRecord.Record != f.Record {
		row.RecordURL = actsLink(ofRecord)
	}
	return row
}

// recordOfAct names a record by its user's id, unless it was erased. Its link then still leads to the proof of that.
func recordOfAct(act ops.Act) record {
	rec := recordOf(act.Subject)
	rec.Label = cmp.Or(act.Title, rec.Label)
	hasOwnID := rec.Kind != countersign.JobSubject && rec.Aside == "" // that of a job and of its calls is a hash
	if act.IsGone && hasOwnID && rec.URL != "" {
		rec.Label = rec.KindName() + " that is erased or deleted"
	}
	return rec
}

// otherActs are the words for the acts that have no button of their own among the verbs.
var otherActs = map[string]string{
	string(ops.Erase): "Erased", string(ops.Close): "Closed", "configure": "Limits changed", string(ops.Keep): "Kept", "resolve": "Resolved",
	string(ack.Reopen): reopen.Done, "drop": "Dropped",
}

// actLabel names what an operator has done with a record. Applications can record actions of their own.
func actLabel(r record, action string) string {
	if r.Kind == countersign.EffectSubject && action == string(ops.Run) {
		return sendNow.Label // a relay sends it, so "Sent" could be untrue
	}
	if r.Kind == countersign.PartitionSubject && action == string(ops.Replay) {
		return "Replayed" // only a dead letter is marked first
	}
	v, _ := verbForRecord(r.Subject, ops.Action(action))
	return cmp.Or(v.Done, otherActs[action], sentence(action))
}
