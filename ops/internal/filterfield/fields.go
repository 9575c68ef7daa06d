// Package filterfield declares the fields of a [model.Filter] that select records within a list. Start with [All].
//
// The CLI derives its flags and printed commands from these declarations, and the console its links, its form and the
// tags of a preview. So a bulk action has the same filter as its list. Package list decides which records match.
package filterfield

import (
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/ops/model"
)

// A Field describes one field of a filter.
type Field struct {
	Name string // of the flag, and of the parameter in a link
	Help string // of the flag

	Label       string // of the input in the console's form; empty if only links set the field
	Placeholder string // of that input
	TagPrefix   string // precedes the value in the preview of a bulk action

	// IsSearch says that the store keeps no counts by this field, so a count must read the records. A list can pass
	// over any number of records before it finds a match.
	IsSearch bool

	pointer func(*model.Filter) any // to the field; [Field.Format] and [Field.Parse] must know its type
}

// All has the fields in the order of a link. Kind is not among them, because it names the list.
var All = []Field{
	{
		Name: "state", pointer: func(f *model.Filter) any { return (*string)(&f.State) },
		Help: "only records in this `state`, instead of those that need attention. Of jobs: waiting, running, completed,\n" +
			"quarantined, cancelled or failed, or why they wait: abandoned, due, scheduled, retrying, sleeping, awaiting_signal,\n" +
			"awaiting_children, in_doubt, held, rate_limited or behind_order_key.\n" +
			"For another kind, any word makes the command print its states",
	},
	{
		Name: "name", pointer: func(f *model.Filter) any { return &f.Name },
		Help: "only records with this `name`: jobs, flows and outbox messages of this kind, partitions of this observer,\n" +
			"or deliveries and dead letters of this gate or handler of ack.Once. Of owners, those whose ids begin with it",
		Label: "Name",
	},
	{
		Name: "tenant", pointer: func(f *model.Filter) any { return &f.Tenant },
		Help:  "only records of the namespace with this `name`",
		Label: "Tenant", TagPrefix: "tenant ",
	},
	{
		Name: "trigger", pointer: func(f *model.Filter) any { return (*string)(&f.Trigger) },
		Help: "only jobs or schedules of the job kind, and flows, with this `name`, in all tenants",
	},
	{
		Name: "error", IsSearch: true, pointer: func(f *model.Filter) any { return &f.Error },
		Help:  "only records whose error has this `text`, or the group with this pattern, as the command errors prints it",
		Label: "Error", Placeholder: "a part of its text", TagPrefix: "with the error ",
	},
	{
		Name: "since", IsSearch: true, pointer: func(f *model.Filter) any { return &f.Since },
		Help:  "only records that came into their state since this `time`, as in 12h, 1w or 2026-03-01",
		Label: "Since", Placeholder: "1h, 7d or a date", TagPrefix: "since ",
	},
	{
		Name: "until", IsSearch: true, pointer: func(f *model.Filter) any { return &f.Until },
		Help:  "only records that came into their state before this `time`",
		Label: "Until", Placeholder: "a date, in UTC", TagPrefix: "until ",
	},
}

// IsSearch reports whether a filter sets a field that is a search.
func IsSearch(f model.Filter) bool {
	return slices.ContainsFunc(All, func(field Field) bool { return field.IsSearch && field.Format(f, time.RFC3339) != "" })
}

// Format returns the field's value in a filter, or "" if the field is not set. A time is written in UTC.
func (field Field) Format(f model.Filter, timeLayout string) string {
	switch value := field.pointer(&f).(type) {
	case *string:
		return *value
	case *time.Time:
		if value.IsZero() {
			return ""
		}
		return value.UTC().Format(timeLayout)
	default:
		panic(fmt.Sprintf("filterfield: Format has no case for %T", value))
	}
}

// Parse sets the field of a filter to what an operator has typed. The caller reads times, because the CLI and the
// console count an age back from different clocks. The console shows a countersign.MalformedError next to its form.
func (field Field) Parse(f *model.Filter, text string, parseTime func(string) (time.Time, error)) (err error) {
	switch value := field.pointer(f).(type) {
	case *string:
		*value = text
	case *time.Time:
		*value, err = parseTime(text)
	default:
		panic(fmt.Sprintf("filterfield: Parse has no case for %T", value))
	}
	return err
}
