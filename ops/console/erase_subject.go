package console

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/countersign/countersign/internal/operating/pasted"
	"github.com/countersign/countersign/ops"
)

// The form for the erasure of a data subject has the token of the records that its preview has counted. Each request
// works for a few seconds, and the operator continues with the token of the rest until the erasure is complete.

const objectionOfOtherRecords = "Nothing was erased, because the records of this data subject have changed since the preview. This is how they are now."

var eraseSubjectRoute = route{get: previewSubjectErasure, post: doSubjectErasure, refuse: needsMayErase}

// An eraseSubjectPage is the data of erase-subject.html: the preview, or the result of one request.
type eraseSubjectPage struct {
	Subject string
	Form    decisionForm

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
	if seen := r.PostForm.Get("seen"); seen != "" { // without one, the erasure would take all records
		p.IsResult = true
		res, err := p.show(r, ops.Decision{Operator: r.operator.Name, Reason: p.Form.Reason, Seen: seen}, http.StatusOK)
		if _, isStale := errors.AsType[*ops.ChangedError](err); !isStale {
			return res, err
		}
	}
	p.IsResult = false
	p.Form.Objection = objectionOfOtherRecords
	return p.show(r, ops.Decision{DryRun: true}, http.StatusConflict)
}

// show carries out a decision, which can be a dry run, and returns the page with its outcome.
func (p *eraseSubjectPage) show(r *request, d ops.Decision, status int) (response, error) {
	ctx, cancel := context.WithTimeout(r.Context(), maxWorkTime+2*r.store.timeout)
	defer cancel()
	start := time.Now()
	outcome, err := ops.EraseDataSubject(ctx, r.store.shown, d, p.Subject, func(int) bool { return time.Since(start) < maxWorkTime })
	if errors.Is(err, errors.ErrUnsupported) {
		p.IsUnsupported = true
		return p.response(http.StatusNotImplemented), nil
	}
	if err != nil {
		return response{}, err
	}
	r.store.hideErrorsOf(ops.ErasurePlan{Records: outcome.Remains, LeftAlone: outcome.LeftAlone})
	p.Outcome = outcome
	p.Blocked = r.erasureList(outcome.Remains)
	p.LeftAlone = r.erasureList(outcome.LeftAlone)
	return p.response(status), nil
}
