package console

import (
	"cmp"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/operating/timetext"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/filterfield"
)

// filter returns the filter in the query. If a value is wrong, the error is a [*countersign.MalformedError], and the
// result has the fields before that value.
func (r *request) filter() (f ops.Filter, err error) {
	f = ops.Filter{Kind: r.query.Get("kind"), After: r.query.Get("after")}
	for _, field := range filterfield.All {
		if text := r.query.Get(field.Name); text != "" && err == nil {
			err = field.Parse(&f, text, func(string) (time.Time, error) { return r.timeOf(field.Name) })
		}
	}
	f.Error = strings.TrimSpace(f.Error)  // a pasted text often ends with a space
	if f.Trigger != "" || f.State != "" { // as in ops.List
		f.Kind = cmp.Or(f.Kind, countersign.JobSubject)
	}
	if f.State == occurrence.InProgress { // it has no tab, because it would count jobs without a worker as running
		f.State = stateRunning
	}
	f.Newest = showsNewestFirst(f.State)
	return f, cmp.Or(err, checkPeriod(f.Since, f.Until))
}

func showsNewestFirst(s occurrence.State) bool {
	return s == occurrence.Completed || s == occurrence.Cancelled || s == stateFailed
}

func checkPeriod(since, until time.Time) error {
	if !until.IsZero() && !since.Before(until) {
		return &countersign.MalformedError{Field: "until", Reason: "is not later than since. An age counts back from now, as in since 2h until 1h"}
	}
	return nil
}

// timeOf reads a parameter that is a date or an age. An age counts back from the store's time, by which records have their times.
func (r *request) timeOf(parameter string) (time.Time, error) {
	text := strings.TrimSpace(r.query.Get(parameter))
	if text == "" {
		return time.Time{}, nil
	}
	if date, err := timetext.ParseDate(text); err == nil {
		return date, nil
	}
	age, err := timetext.ParseDuration(ageSpelling.Replace(strings.ToLower(text)))
	if err != nil {
		return time.Time{}, &countersign.MalformedError{
			Field: parameter, Reason: "is neither an age, such as 30m, 1h or 7d, nor a date in UTC, such as 2026-03-01 or 2026-03-01 14:30",
		}
	}
	now, err := r.store.now(r.Context())
	return now.Add(-age), err
}

// ageSpelling lets an operator type an age as the pages show it: "1 h 5 min ago".
var ageSpelling = strings.NewReplacer(" ", "", "ago", "", "min", "m")

// A filterForm has the fields of a list's form, as the operator has typed them.
type filterForm struct {
	ops.Filter
	Inputs    []filterInput
	IsSearch  bool
	TriggerOf string // the words for the filter's Trigger
	ClearURL  string // empty if no field is set
	Objection string // why the filter was not accepted
}

type filterInput struct {
	filterfield.Field
	Value string
}

// filterForm has an input for each field that is set, or that the list offers.
func (r *request) filterForm(kind listKind, f ops.Filter) filterForm {
	form := filterForm{Filter: f, IsSearch: filterfield.IsSearch(f), TriggerOf: jobKindLabel(f.Trigger)}
	isNarrowed := f.Trigger != ""
	for _, field := range filterfield.All {
		if field.Label == "" {
			continue
		}
		input := filterInput{field, r.query.Get(field.Name)}
		preset := ""
		isOffered := f.Kind != countersign.TriggerSubject && f.Kind != countersign.OwnerSubject // nothing to search in
		switch field.Name {
		case "name":
			input.Label = kind.nameLabel
			preset = kind.name
			isOffered = f.Trigger == ""
		case "tenant":
			isOffered = kind.hasTenant && f.Trigger == ""
		case "error":
			input.Value = f.Error
			isOffered = isOffered && r.operator.MaySeePayloads
		case "since", "until":
			isOffered = kind.hasTimes || r.query.Get("since") != "" || r.query.Get("until") != ""
		}
		if isOffered || input.Value != "" {
			form.Inputs = append(form.Inputs, input)
		}
		isNarrowed = isNarrowed || input.Value != preset
	}
	if isNarrowed {
		form.ClearURL = tabLink(ops.Filter{Kind: f.Kind, State: f.State, Name: kind.name})
	}
	return form
}

// jobKindLabel returns the words for the Trigger of a filter.
func jobKindLabel(trigger countersign.Subject) string {
	kind, names, err := trigger.Parse()
	if err != nil || kind != countersign.TriggerSubject {
		return string(trigger)
	}
	label := inspect.Label(names[2])
	if tenant := names[1]; tenant != "" && tenant != countersign.DefaultScope().Namespace {
		label += " of tenant " + tenant
	}
	return label
}
