package console

import (
	"cmp"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/timetext"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

// filter returns the filter in the query. If a time is wrong, the error is a [*countersign.MalformedError], and the result has the
// other fields.
func (r *request) filter() (ops.Filter, error) {
	f := ops.Filter{
		Kind:    r.query.Get("kind"),
		State:   occurrence.State(r.query.Get("state")),
		Name:    r.query.Get("name"),
		Tenant:  r.query.Get("tenant"),
		Trigger: countersign.Subject(r.query.Get("trigger")),
		Error:   strings.TrimSpace(r.query.Get("error")), // a pasted text often ends with a space
		After:   r.query.Get("after"),
	}
	if f.Trigger != "" || f.State != "" { // as in ops.List
		f.Kind = cmp.Or(f.Kind, countersign.JobSubject)
	}
	if f.State == occurrence.InProgress { // it has no tab, because it would count jobs without a worker as running
		f.State = stateRunning
	}
	f.Newest = showsNewestFirst(f.State)
	var err error
	f.Since, f.Until, err = r.period()
	return f, err
}

func showsNewestFirst(s occurrence.State) bool {
	return s == occurrence.Completed || s == occurrence.Cancelled
}

// period returns the times in the query. Both are zero if one is wrong.
func (r *request) period() (since, until time.Time, err error) {
	since, err = r.timeOf("since")
	if err != nil {
		return time.Time{}, time.Time{}, err
	}
	until, err = r.timeOf("until")
	if err != nil {
		return time.Time{}, time.Time{}, err
	}
	if !until.IsZero() && !since.Before(until) {
		return time.Time{}, time.Time{}, &countersign.MalformedError{Field: "until", Reason: "is not later than since. An age counts back from now, as in since 2h until 1h"}
	}
	return since, until, nil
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
	Kind, State, Trigger              string
	Name, Tenant, Error, Since, Until string

	NameLabel string
	HasTenant bool
	HasTimes  bool
	HasError  bool   // the operator may search errors, and the records can have some
	TriggerOf string // the words for Trigger
	ClearURL  string // empty if no field is set
	Objection string // why the filter was not accepted
}

func (r *request) filterForm(kind listKind, f ops.Filter) filterForm {
	form := filterForm{
		Kind: f.Kind, State: string(f.State), Name: f.Name, Tenant: f.Tenant, Error: f.Error, Since: r.query.Get("since"), Until: r.query.Get("until"),
		NameLabel: kind.nameLabel, HasTenant: kind.hasTenant, HasTimes: kind.hasTimes,
		HasError: r.operator.MaySeePayloads && f.Kind != countersign.TriggerSubject && f.Kind != countersign.OwnerSubject,
	}
	form.Trigger = string(f.Trigger) // a name and a tenant can match in several queues, so the form keeps the subject
	form.TriggerOf = jobKindLabel(f.Trigger)
	if form.Name != kind.name || form.Trigger+form.Tenant+form.Error+form.Since+form.Until != "" {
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
