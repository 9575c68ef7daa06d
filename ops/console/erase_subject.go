package console

import (
	"context"
	"errors"
	"net/http"
	"strconv"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/operating/pasted"
	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/digest"
)

// The form for the erasure of a data subject has the token of the records that its preview has counted. Each request
// works for a few seconds, and the operator continues with the token of the rest until the erasure is complete.
//
// The token of a form that was carried out is outdated. So the form also has the time of its preview, and the page
// shows what the audit log says about the subject since then.

const (
	objectionOfOtherRecords = "Nothing was erased, because the records of this data subject have changed since the preview. This is how they are now."
	objectionOfRest         = "Some records were erased before, as the list below says. These are left, and need a new confirmation."
	objectionOfFewerRecords = "Records of this data subject have gone since the preview, so this request has left the others alone. " +
		"If the form was sent twice, the first request may still be erasing them: load this page again. This is how they are now."
)

var eraseSubjectRoute = route{get: previewSubjectErasure, post: doSubjectErasure, refuse: needsMayErase}

// An eraseSubjectPage is the data of erase-subject.html: the preview, or the result of one request.
type eraseSubjectPage struct {
	Subject string
	Form    decisionForm

	previewedAt time.Time
	Earlier     []audit.Act // the erasures of the subject since then, before this request

	IsResult           bool
	IsUnsupported      bool
	Outcome            ops.DataSubjectErasure
	Blocked, LeftAlone erasureList

	HasChecked     bool
	WithoutSubject []ops.RecordsWithoutSubject
}

func subjectErasureLink(subject string) string { return link("page", "erase-subject", "name", subject) }

// URL is that of the preview and of the form.
func (p *eraseSubjectPage) URL() string { return subjectErasureLink(p.Subject) }

// CheckURL is that of the preview with the records that have no subject.
func (p *eraseSubjectPage) CheckURL() string { return p.URL() + "&check=yes" }

// HasRecords reports whether the preview has found any.
func (p *eraseSubjectPage) HasRecords() bool { return p.Outcome.Erased != ops.DataSubjectRecords{} }

// Previewed is the value of the form's field "previewed".
func (p *eraseSubjectPage) Previewed() string { return formatKnown(p.previewedAt) }

// NumRecords is the value of the form's field "records".
func (p *eraseSubjectPage) NumRecords() int { return digest.CountRecords(p.Outcome) }

func newEraseSubjectPage(r *request) *eraseSubjectPage {
	return &eraseSubjectPage{Subject: pasted.Trim(r.query.Get("name"))}
}

func (p *eraseSubjectPage) response(status int) response {
	return response{status: status, template: "erase-subject", title: "Erase a data subject", data: p}
}

func previewSubjectErasure(r *request) (response, error) {
	p := newEraseSubjectPage(r)
	if p.Subject == "" { // the page asks for one
		return p.response(http.StatusOK), nil
	}
	res, err := p.show(r, ops.Decision{DryRun: true}, http.StatusOK)
	if err != nil || p.IsUnsupported || r.query.Get("check") != "yes" {
		return res, err
	}
	ctx, cancel := context.WithTimeout(r.Context(), r.store.timeout)
	defer cancel()
	p.HasChecked = true
	p.WithoutSubject, err = ops.ListWithoutSubject(ctx, r.store.shown)
	return res, err
}

func doSubjectErasure(r *request) (response, error) {
	p := newEraseSubjectPage(r)
	if p.Subject == "" {
		return response{}, errBadForm
	}
	p.Form = decisionFormOf(r, ops.Erase)
	if p.Form.Objection == "" && r.PostForm.Get("for_good") == "" {
		p.Form.Objection = objectionNotForGood
	}
	if p.Form.Objection != "" {
		return p.show(r, ops.Decision{DryRun: true}, http.StatusBadRequest)
	}
	p.previewedAt = parseKnown(r.PostForm.Get("previewed"))
	if seen := r.PostForm.Get("seen"); seen != "" { // without one, the erasure would take all records
		p.IsResult = true
		p.readEarlier(r)
		res, err := p.show(r, ops.Decision{Operator: r.operator.Name, Reason: p.Form.Reason, Seen: seen}, http.StatusOK)
		if _, isStale := errors.AsType[*ops.ChangedError](err); !isStale {
			return res, err
		}
	}
	return p.showChange(r)
}

func (p *eraseSubjectPage) readEarlier(r *request) {
	subject := countersign.NewSubject("data-subject", datasubject.Label{}.Named(p.Subject).Subject)
	p.Earlier = r.store.actsSince(r.Context(), p.previewedAt, func(act audit.Act) bool {
		return act.Subject == subject && act.Action == string(ops.Erase)
	})
}

// showChange answers a form whose token is outdated. If an earlier request has erased all that can be erased, that is
// the result. Otherwise the operator must confirm what is there now.
func (p *eraseSubjectPage) showChange(r *request) (response, error) {
	res, err := p.show(r, ops.Decision{DryRun: true}, http.StatusConflict)
	if err != nil || p.IsUnsupported {
		return res, err
	}
	p.readEarlier(r)
	p.IsResult = len(p.Earlier) > 0 && !p.HasRecords()
	previewed, _ := strconv.Atoi(r.PostForm.Get("records")) // a form that continues has none
	switch {
	case p.IsResult:
		p.Outcome.IsComplete = len(p.Outcome.Remains) == 0
		p.Outcome.Warnings = nil // they are those of a preview
		res.status = http.StatusOK
	case len(p.Earlier) > 0:
		p.Form.Objection = objectionOfRest
	case p.NumRecords() < previewed:
		p.Form.Objection = objectionOfFewerRecords
	default:
		p.Form.Objection = objectionOfOtherRecords
	}
	return res, nil
}

// show carries out a decision, which can be a dry run, and returns the page with its outcome.
func (p *eraseSubjectPage) show(r *request, d ops.Decision, status int) (response, error) {
	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	limit := maxWorkTime + 2*r.store.timeout // for each step of the erasure, with its listing
	timeout := timer.AfterFunc(limit, func() { cancel(context.DeadlineExceeded) })
	defer timeout.Stop()
	start := time.Now()
	outcome, err := ops.EraseDataSubject(ctx, r.store.shown, d, p.Subject, func(int) bool {
		timeout.Reset(limit)
		return r.hasLeft() || time.Since(start) < maxWorkTime
	})
	if err == nil && p.previewedAt.IsZero() {
		p.previewedAt, err = r.store.now(ctx)
	}
	if errors.Is(err, errors.ErrUnsupported) {
		p.IsUnsupported = true
		return p.response(http.StatusNotImplemented), nil
	}
	if err != nil {
		return response{}, errors.Join(err, context.Cause(ctx))
	}
	r.store.hideErrorsOf(ops.ErasurePlan{Records: outcome.Remains, LeftAlone: outcome.LeftAlone})
	p.Outcome = outcome
	p.Blocked = r.erasureList(outcome.Remains)
	p.LeftAlone = r.erasureList(outcome.LeftAlone)
	return p.response(status), nil
}
