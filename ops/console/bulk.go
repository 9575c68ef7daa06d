package console

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/filterfield"
)

// A bulk action touches exactly the records of its preview, each as it was then. Their list travels in the form, and each request
// works off a part of it. So the server keeps nothing, the action always ends, and a form that is sent twice does nothing twice.
// The exception is "Run now" for a record that has failed again in between: it gets another attempt.
// A repeated form counts what the first one has done: see repeated.go.
const (
	maxShownItems = 10 // of the preview, and of the records that were left alone

	// maxWorkTime is when a request stops to take more records. It is well below the usual timeouts of proxies.
	maxWorkTime = 5 * time.Second
)

// A bulkPage is the data of bulk.html: first the preview, then the progress.
type bulkPage struct {
	action      ops.Action
	Verb        verb
	Filter      ops.Filter
	IsSelection bool // the operator has ticked the records, in the list of Filter
	FormURL     string
	ListURL     string
	MoreURL     string // the preview of the records that did not fit into this one
	Form        decisionForm

	Preview  *preview // nil once the form was sent
	HasBegun bool
	Progress progress

	NewTenants       string // what the action does to the pauses for new tenants
	isNewTenantsDone bool
}

// A progress is the state of a bulk action.
type progress struct {
	PreviewedAt            time.Time // by the store's clock
	ActsReadUntil          time.Time `json:",omitzero"` // so that no batch reads the acts of all earlier batches again
	Done, Changed, Refused int
	LeftAlone              []leftAlone // the first that were changed or refused
	Remaining              []ops.Item
	UndoRisk               undoRisk `json:",omitzero"`
}

// A leftAlone is a record that the action has not touched.
type leftAlone struct {
	Subject countersign.Subject
	Title   string
	First   string // the act of the operator who has changed it
	Refusal string
}

// Record returns its name and its link.
func (l leftAlone) Record() record {
	rec := recordOf(l.Subject)
	if rec.Kind == countersign.JobSubject {
		rec.Label = cmp.Or(l.Title, rec.Label)
	}
	return rec
}

// Total is the number of records in the preview.
func (p progress) Total() int { return p.Handled() + len(p.Remaining) }

// Handled is the number of records that have had their turn.
func (p progress) Handled() int { return p.Done + p.Changed + p.Refused }

// NumLeftAlone counts the records that were changed or refused.
func (p progress) NumLeftAlone() int { return p.Changed + p.Refused }

// Encoded is the value of the form's field "progress".
func (p progress) Encoded() (string, error) { return encodeField(p) }

func newBulkPage(r *request) (*bulkPage, error) {
	f, err := r.filter()
	if err != nil {
		return nil, err
	}
	if err := r.store.checkFilter(f); err != nil {
		return nil, err
	}
	action := ops.Action(cmp.Or(r.query.Get("action"), r.PostForm.Get("action"))) // the form of a list has it in its button
	v := verbForFilter(f, action)
	if v.BulkLabel == "" {
		return nil, errNoAction
	}
	f.After = ""
	page := &bulkPage{action: action, Verb: v, Filter: f, IsSelection: r.query.Has("selected"), ListURL: filterLink("list", f)}
	page.continueAt(r.query.Get("more"))
	return page, nil
}

// continueAt notes the cursor behind the records of the preview, which is empty if these are all.
func (p *bulkPage) continueAt(cursor string) {
	here := bulkLink(p.Filter, p.action)
	p.FormURL = extend(here, "more", cursor)
	p.MoreURL = ""
	if cursor != "" {
		p.MoreURL = extend(here, "after", cursor)
	}
	if p.IsSelection {
		p.FormURL = extend(here, "selected", "yes")
	}
}

// Title says which records the action is for.
func (p *bulkPage) Title() string {
	switch {
	case p.IsSelection:
		return p.Verb.selectedLabel()
	case p.Filter.Error != "":
		return p.Verb.BulkLabel + " with this error"
	}
	return p.Verb.BulkLabel
}

// FilterFields are the fields that get a tag if the filter sets them.
func (p *bulkPage) FilterFields() []filterfield.Field { return filterfield.All }

func (p *bulkPage) response(status int) response {
	return response{status: status, template: "bulk", title: p.Title(), section: listOf(p.Filter).link(), data: p}
}

func doBulk(r *request) (response, error) {
	if !r.PostForm.Has("progress") {
		return previewSelection(r)
	}
	page, err := newBulkPage(r)
	if err != nil {
		return response{}, err
	}
	if decodeField(r.PostForm.Get("progress"), &page.Progress) != nil {
		return response{}, errBadForm
	}
	page.Form = decisionFormOf(r, page.action)
	if page.Form.Objection != "" {
		return page.response(http.StatusBadRequest), nil
	}
	step, err := strconv.Atoi(r.PostForm.Get("step")) // the script asks for small steps, to show them
	if err != nil || step <= 0 {
		step = maxPreviewItems
	}
	err = page.Progress.advance(r, ops.Decision{Action: page.action, Reason: page.Form.Reason}, step)
	if err == nil && len(page.Progress.Remaining) == 0 {
		err = page.doForNewTenants(r, false)
	}
	if text, isMalformed := malformedInput(err); isMalformed {
		page.Form.Objection = "The " + text + "."
		return page.response(http.StatusBadRequest), nil
	}
	page.HasBegun = true
	if err != nil {
		p := databaseProblem(err)
		page.Form.Objection = p.Title + ". You can continue later: nothing is done twice."
		res := page.response(p.status)
		res.cause = err
		return res, nil
	}
	return page.response(http.StatusOK), nil
}

// advance handles up to limit records, or all if the browser has left.
// After an error, the record that it was about remains.
func (p *progress) advance(r *request, d ops.Decision, limit int) error {
	const batchSize = 20
	start := time.Now()
	var wasDone map[countersign.Subject]bool // by an earlier request with this form; nil until it is needed
	for len(p.Remaining) > 0 && (r.hasLeft() || limit > 0 && time.Since(start) <= maxWorkTime) {
		size := batchSize
		if limit > 0 {
			size = min(size, limit)
		}
		batch := p.Remaining[:min(size, len(p.Remaining))]
		limit -= len(batch)
		var err error
		p.ActsReadUntil, err = r.store.outdateUndone(r.Context(), d.Action, cmp.Or(p.ActsReadUntil, p.PreviewedAt), p.Remaining)
		if err != nil {
			return err
		}
		outcome, err := r.store.do(r.Context(), d, batch...)
		if wasDone == nil && len(outcome.Changed)+len(outcome.Refused) > 0 {
			wasDone = r.store.doneSince(r.Context(), d, p.PreviewedAt)
		}
		outcome = countAsDone(outcome, wasDone)
		p.add(r, d.Action, batch, outcome)
		if err != nil {
			p.Remaining = p.Remaining[outcome.Done+len(outcome.Changed)+len(outcome.Refused):]
			return err
		}
		p.Remaining = p.Remaining[len(batch):]
	}
	return nil
}

// countAsDone moves the records that were done before from the changed and refused ones to the done ones.
func countAsDone(o ops.Outcome, wasDone map[countersign.Subject]bool) ops.Outcome {
	o.Done += len(o.Changed) + len(o.Refused)
	o.Changed = slices.DeleteFunc(o.Changed, func(s countersign.Subject) bool { return wasDone[s] })
	o.Refused = slices.DeleteFunc(o.Refused, func(i ops.Item) bool { return wasDone[i.Subject] })
	o.Done -= len(o.Changed) + len(o.Refused)
	return o
}

// add counts the outcome of a batch.
func (p *progress) add(r *request, action ops.Action, batch []ops.Item, outcome ops.Outcome) {
	p.Done += outcome.Done
	p.Changed += len(outcome.Changed)
	p.Refused += len(outcome.Refused)
	var untouched []ops.Item
	for _, item := range batch {
		refused := slices.IndexFunc(outcome.Refused, func(other ops.Item) bool { return other.Subject == item.Subject })
		if refused >= 0 {
			item.Error = outcome.Refused[refused].Error
		}
		if refused >= 0 || slices.Contains(outcome.Changed, item.Subject) {
			untouched = append(untouched, item)
		}
	}
	p.LeftAlone = append(p.LeftAlone, r.explain(action, p.PreviewedAt, untouched, maxShownItems-len(p.LeftAlone))...)
}

// explain says of at most limit records why they were left alone. The Error of an item is the store's refusal, and the operator knew
// all acts until the time known, which can be zero.
func (r *request) explain(action ops.Action, known time.Time, items []ops.Item, limit int) []leftAlone {
	if limit <= 0 || len(items) == 0 {
		return nil
	}
	items = items[:min(len(items), limit)]
	first := r.store.whoWasFirst(r.Context(), action, known, items...)
	all := make([]leftAlone, len(items))
	for i, item := range items {
		all[i] = leftAlone{Subject: item.Subject, Title: item.Title, Refusal: shortenMiddle(item.Error, maxErrorBytes)}
		if at := slices.IndexFunc(first, func(a ops.Act) bool { return a.Subject == item.Subject }); at >= 0 {
			all[i].First = first[at].String()
		}
	}
	return all
}

// selectionWindow is how far the preview of a selection reads the list again. It is more than a page, because other records can have
// come before the selected ones.
const selectionWindow = 10 * pageSize

// A selectionForm leads from the check boxes of a list to the preview of a bulk action. It is empty if no record can be selected.
type selectionForm struct {
	URL     string
	All     string // the value of the box that selects the whole page
	Actions []selectionAction
}

type selectionAction struct {
	Action   ops.Action
	Label    string
	IsRemedy bool
}

// addSelection gives a check box to each record that offers a bulk action. items are those of p.Records.
func (p *listPage) addSelection(r *request, f ops.Filter, items []ops.Item) {
	var picks []string
	for i, item := range items {
		if len(r.bulkActions(items[i:i+1])) > 0 {
			p.Records[i].Pick = pickOf(item)
			picks = append(picks, p.Records[i].Pick)
		}
	}
	p.Selection = selectionForm{URL: extend(filterLink("bulk", f), "selected", "yes"), All: strings.Join(picks, " ")}
	for _, action := range r.bulkActions(items) {
		v, _ := verbFor(f.Kind, action)
		p.Selection.Actions = append(p.Selection.Actions, selectionAction{Action: action, Label: v.selectedLabel(), IsRemedy: v.isRemedy})
	}
}

// pickOf returns the value of a record's check box: which record it is, and how it was seen. The value is ASCII without white space, so
// browsers send it back unchanged, and the box for a whole page can have several.
func pickOf(item ops.Item) string {
	fields := url.Values{"subject": {string(item.Subject)}, "seen": {item.Seen}, "state": {item.State}, "title": {item.Title}}
	if isUndoOfWaitingFlow(ops.Undo, item) {
		fields.Set("wait", item.Wait)
	}
	return fields.Encode()
}

// pickedItems reads the values of the check boxes of one page. The items have a Subject, a Seen, a State and a Title.
// A flow that was waiting for a signal also has its Wait.
func pickedItems(values []string) ([]ops.Item, error) {
	var picked []ops.Item
	for _, pick := range strings.Fields(strings.Join(values, " ")) {
		fields, err := url.ParseQuery(pick)
		item := ops.Item{Subject: countersign.Subject(fields.Get("subject")), Seen: fields.Get("seen"), State: fields.Get("state"), Title: fields.Get("title")}
		item.Wait = fields.Get("wait")
		if !slices.ContainsFunc(picked, func(other ops.Item) bool { return other.Subject == item.Subject }) {
			picked = append(picked, item)
		}
		if err != nil || item.Subject == "" || len(picked) > pageSize {
			return nil, errBadForm
		}
	}
	return picked, nil
}

// findPicked returns the picked records that a list still has as they were seen, and the other picked ones.
func findPicked(action ops.Action, picked, listed []ops.Item) (unchanged, changed []ops.Item) {
	for _, seen := range picked {
		i := slices.IndexFunc(listed, func(now ops.Item) bool {
			return now.Subject == seen.Subject && isAsPicked(action, seen, now)
		})
		if i < 0 {
			changed = append(changed, seen)
		} else {
			unchanged = append(unchanged, listed[i])
		}
	}
	return unchanged, changed
}

func isAsPicked(action ops.Action, seen, now ops.Item) bool {
	if isUndoOfWaitingFlow(action, seen) {
		return selection.IsAsSeen(string(action), seen.Seen, now.Seen) && now.Wait == seen.Wait
	}
	if selection.IsUndoOfSameCourse(string(action), seen.Seen, now.Seen) {
		return true
	}
	return selection.IsAsSeen(string(action), seen.Seen, now.Seen) && now.State == seen.State
}

// withBusyFlows adds the picked flows that a list no longer has, if the action is to undo them. A busy flow moves
// between the lists of running and waiting jobs all the time.
func withBusyFlows(r *request, action ops.Action, picked, listed []ops.Item) ([]ops.Item, error) {
	for _, seen := range picked {
		isListed := slices.ContainsFunc(listed, func(now ops.Item) bool { return now.Subject == seen.Subject })
		if isListed || !selection.IsUndoOfSameCourse(string(action), seen.Seen, seen.Seen) {
			continue
		}
		story, err := r.store.story(r.Context(), seen.Subject, ops.ShowOptions{Limit: 1})
		if _, isGone := errors.AsType[*ops.UnknownSubjectError](err); isGone {
			continue
		}
		if err != nil {
			return nil, err
		}
		listed = append(listed, story.Items[0])
	}
	return listed, nil
}
