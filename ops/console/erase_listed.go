package console

import (
	"context"
	"errors"
	"net/http"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops"
)

// decide erases or keeps the listed records that the operator has ticked, and leads to a new preview.
func (p *erasePage) decide(r *request) (response, error) {
	action := ops.Action(r.PostForm.Get("listed"))
	if action != ops.Erase && action != ops.Keep {
		return response{}, errBadForm
	}
	var subjects []countersign.Subject
	for _, subject := range r.PostForm["subject"] {
		subjects = append(subjects, countersign.Subject(subject))
	}
	p.Form = decisionFormOf(r, action)
	switch {
	case p.Form.Objection != "":
	case len(subjects) == 0:
		p.Form.Objection = "Tick the listed records that you decide about."
	case action == ops.Erase && r.PostForm.Get("for_good") == "":
		p.Form.Objection = objectionNotForGood
	}
	if p.Form.Objection != "" {
		return p.preview(r, http.StatusBadRequest)
	}
	d := ops.Decision{Action: action, Reason: p.Form.Reason}
	wasDone := r.store.doneSince(r.Context(), d, parseKnown(r.PostForm.Get("previewed")))
	if subjects = slices.DeleteFunc(subjects, func(s countersign.Subject) bool { return wasDone[s] }); len(subjects) == 0 {
		return response{redirect: p.URL()}, nil // the form was sent before
	}
	err := r.store.decideErasure(r.Context(), d, p.Query, subjects)
	if text, isMalformed := malformedInput(err); isMalformed {
		p.Form.Objection = "The " + text + "."
		return p.preview(r, http.StatusBadRequest)
	}
	if errors.Is(err, countersign.ErrRefused) || errors.Is(err, countersign.ErrConflict) {
		p.Form.Objection = "This could not be done. " + err.Error()
		return p.preview(r, http.StatusConflict)
	}
	return response{redirect: p.URL()}, err
}

// decideErasure decides in the operator's name. It has one timeout for the search, and one for the records.
func (s operatorStore) decideErasure(ctx context.Context, d ops.Decision, q ops.ErasureQuery, subjects []countersign.Subject) error {
	ctx, cancel := context.WithTimeout(ctx, 2*s.timeout)
	defer cancel()
	d.Operator = s.operator.Name
	return ops.DecideErasure(ctx, s.shown, d, q, subjects...)
}
