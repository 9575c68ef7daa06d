package console

import (
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
)

// A bulk action touches exactly the records of its preview, each as it was then. Their list travels in the form, and each request
// works off a part of it. So the server keeps nothing, the action always ends, and a form that is sent twice does nothing twice.
const (
	maxPreviewItems = 10_000
	previewPageSize = 250                    // so many fit into a form, however long their ids are
	maxListBytes    = maxFormBytes - 128<<10 // the rest is for the reason and the records that were left alone
	maxShownItems   = 10                     // of the preview, and of the records that were left alone

	// maxWorkTime is when a request stops to take more records. It is well below the usual timeouts of proxies.
	maxWorkTime = 5 * time.Second
)

// A bulkPage is the data of bulk.html: first the preview, then the progress.
type bulkPage struct {
	Verb    verb
	Filter  ops.Filter
	FormURL string
	ListURL string
	Form    decisionForm

	Samples   []record
	Unoffered int    // records that the filter finds, but that don't offer the action
	MoreURL   string // the preview of the records that did not fit into this one

	HasBegun bool
	Progress progress
}

// A progress is the state of a bulk action.
type progress struct {
	Done, Changed, Refused int
	LeftAlone              []countersign.Subject // the first that were changed or refused
	Remaining              []ops.Item
}

// Total is the number of records in the preview.
func (p progress) Total() int { return p.Handled() + len(p.Remaining) }

// Handled is the number of records that have had their turn.
func (p progress) Handled() int { return p.Done + p.Changed + p.Refused }

// NumLeftAlone counts the records that were changed or refused.
func (p progress) NumLeftAlone() int { return p.Changed + p.Refused }

// Encoded is the value of the form's field "progress".
func (p progress) Encoded() (string, error) { return encodeField(p) }

// LeftAloneRecords are the first records that were changed or refused.
func (p progress) LeftAloneRecords() []record {
	var records []record
	for _, subject := range p.LeftAlone {
		records = append(records, recordOf(subject))
	}
	return records
}

func newBulkPage(r *request) (*bulkPage, ops.Action, error) {
	action := ops.Action(r.query.Get("action"))
	v := verbs[action]
	if v.BulkLabel == "" {
		return nil, "", errNoAction
	}
	f, err := r.filter()
	if err != nil {
		return nil, "", err
	}
	page := &bulkPage{Verb: v, Filter: f}
	page.Filter.After = ""
	page.ListURL = filterLink("list", page.Filter)
	page.continueAt(action, r.query.Get("more"))
	return page, action, nil
}

// continueAt notes the cursor behind the records of the preview, which is empty if these are all.
func (p *bulkPage) continueAt(action ops.Action, cursor string) {
	p.FormURL = extend(bulkLink(p.Filter, action), "more", cursor)
	p.MoreURL = ""
	if cursor != "" {
		p.MoreURL = extend(bulkLink(p.Filter, action), "after", cursor)
	}
}

func (p *bulkPage) response(status int) response {
	return response{status: status, template: "bulk", title: p.Verb.BulkLabel, section: listLink(p.Filter.Kind), data: p}
}

func previewBulk(r *request) (response, error) {
	page, action, err := newBulkPage(r)
	if err != nil {
		return response{}, err
	}
	next, err := page.collect(r, action)
	if err != nil {
		return response{}, err
	}
	page.continueAt(action, next)
	return page.response(http.StatusOK), nil
}

// collect adds what the filter finds, as far as it fits into a form. It returns the cursor of the rest.
func (p *bulkPage) collect(r *request, action ops.Action) (next string, err error) {
	f := p.Filter
	f.After = r.query.Get("after")
	if f.Newest { // these jobs have ended, and offer nothing
		return "", nil
	}
	f.Limit = maxPreviewItems // each page costs a look at all triggers, and mostly one is enough
	unread := maxPreviewItems
	size := 0
	for range maxPreviewItems / previewPageSize {
		found, err := r.store.list(r.Context(), f)
		if err != nil {
			return "", err
		}
		offering := slices.DeleteFunc(slices.Clone(found.Items), func(item ops.Item) bool { return !slices.Contains(item.Actions, action) })
		var items []ops.Item
		for _, i := range offering { // with the last three fields, a job is found without a search in all queues
			items = append(items, ops.Item{Subject: i.Subject, Seen: i.Seen, Title: i.Title, Name: i.Name, Tenant: i.Tenant})
		}
		encoded, err := encodeField(items)
		if err != nil {
			return "", err
		}
		isTooLong := size+len(encoded) > maxListBytes
		if isTooLong && f.Limit > previewPageSize {
			fitting := len(found.Items) * (maxListBytes >> 10) / (len(encoded)>>10 + 1)
			f.Limit = max(fitting*9/10, previewPageSize)
			continue
		}
		if isTooLong && size > 0 {
			break
		}
		size += len(encoded)
		p.Progress.Remaining = append(p.Progress.Remaining, items...)
		p.Unoffered += len(found.Items) - len(items)
		for _, sample := range r.rows(offering[:min(len(offering), maxShownItems-len(p.Samples))]) {
			sample.Buttons = nil
			p.Samples = append(p.Samples, sample)
		}
		f.After = found.Next
		unread -= len(found.Items)
		if f.After == "" || unread == 0 {
			break
		}
		f.Limit = min(unread, previewPageSize)
	}
	return f.After, nil
}

func doBulk(r *request) (response, error) {
	page, action, err := newBulkPage(r)
	if err != nil {
		return response{}, err
	}
	if decodeField(r.PostForm.Get("progress"), &page.Progress) != nil {
		return response{}, errBadForm
	}
	page.Form = decisionFormOf(r, action)
	if page.Form.Objection != "" {
		return page.response(http.StatusBadRequest), nil
	}
	step, err := strconv.Atoi(r.PostForm.Get("step")) // the script asks for small steps, to show them
	if err != nil || step <= 0 {
		step = maxPreviewItems
	}
	err = page.Progress.advance(r, ops.Decision{Action: action, Reason: page.Form.Reason}, step)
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

// advance handles up to limit records. After an error, the record that it was about remains.
func (p *progress) advance(r *request, d ops.Decision, limit int) error {
	const batchSize = 20
	start := time.Now()
	for batch := range slices.Chunk(p.Remaining[:min(limit, len(p.Remaining))], batchSize) {
		outcome, err := r.store.do(r.Context(), d, batch...)
		p.Done += outcome.Done
		p.Changed += len(outcome.Changed)
		p.Refused += len(outcome.Refused)
		p.LeftAlone = append(p.LeftAlone, outcome.Changed...)
		for _, item := range outcome.Refused {
			p.LeftAlone = append(p.LeftAlone, item.Subject)
		}
		p.LeftAlone = p.LeftAlone[:min(len(p.LeftAlone), maxShownItems)]
		if err != nil {
			p.Remaining = p.Remaining[outcome.Done+len(outcome.Changed)+len(outcome.Refused):]
			return err
		}
		p.Remaining = p.Remaining[len(batch):]
		if time.Since(start) > maxWorkTime {
			break
		}
	}
	return nil
}
