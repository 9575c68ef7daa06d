package console

import (
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
)

const maxShownGroups = 6

// failureGroups are the errors of a list, the most frequent first.
type failureGroups struct {
	Groups      []failureGroup
	MoreGroups  int // that are not shown
	MoreRecords int // in those groups
	StoppedAt   int // how many records were read, if there can be more; else 0
	HasFailed   bool
}

type failureGroup struct {
	Count       string
	Error       string // of its latest record
	First, Last time.Time
	URL         string // of its list
	Buttons     []button

	remedy ops.Action
}

// hasFailuresToGroup reports whether groups can say more than the first page of a list does.
func hasFailuresToGroup(f ops.Filter, page ops.Page) bool {
	if hasMissedError(f, page) { // grouping can find it among the newest records
		return true
	}
	if f.State == stateFailed && page.Next != "" { // grouping looks at more flows than a page does
		return true
	}
	isOver := f.State == occurrence.Completed || f.State == occurrence.Cancelled
	hasSeveral := len(page.Items) > 1 || page.Next != ""
	return !isOver && hasSeveral && slices.ContainsFunc(page.Items, func(item ops.Item) bool { return item.Error != "" })
}

// hasMissedError reports whether a page of unfinished records has ended before the first one with the filter's error.
func hasMissedError(f ops.Filter, page ops.Page) bool {
	isFinished := f.Newest || f.State == stateFailed
	return f.Error != "" && !isFinished && len(page.Items) == 0 && page.Next != ""
}

func (r *request) failureGroups(f ops.Filter) (failureGroups, error) {
	found, err := r.store.errorGroups(r.Context(), f)
	if err != nil {
		return failureGroups{HasFailed: true}, err
	}
	var all failureGroups
	if found.IsCut {
		all.StoppedAt = found.Read
	}
	for _, g := range found.Groups {
		if len(all.Groups) == maxShownGroups {
			all.MoreGroups++
			all.MoreRecords += g.Count
			continue
		}
		group := f
		group.Error = g.Pattern
		shown := failureGroup{
			Count: formatCount(g.Count, found.IsCut), Error: g.Example.Error, First: g.First, Last: g.Last, URL: groupLink(group, g, found.IsCut),
			remedy: g.Remedy,
		}
		if g.Remedy != "" && r.operator.MayAct {
			label := remedyLabel(f.Kind, g.Remedy, formatCount(g.RemedyCount, found.IsCut))
			shown.Buttons = append(shown.Buttons, button{Label: label, URL: bulkLink(group, g.Remedy), IsPrimary: true})
		}
		if shown.URL != filterLink("list", f) {
			shown.Buttons = append(shown.Buttons, button{Label: "Show", URL: shown.URL})
		}
		all.Groups = append(all.Groups, shown)
	}
	return all, nil
}

// groupLink leads to the list of a group. Grouping reads the newest quarantined jobs, and a list begins with the oldest. So if grouping
// has stopped, the list begins where it has found the first of the group, and not before any number of older failures.
func groupLink(f ops.Filter, g ops.ErrorGroup, isCut bool) string {
	if isCut && g.Example.State == string(occurrence.Quarantined) {
		f.Since = g.First
	}
	return filterLink("list", f)
}

func remedyLabel(kind string, remedy ops.Action, count string) string {
	these := "these " + count
	if count == "1" {
		these = "this one"
	}
	switch {
	case remedy == ops.Retry:
		return "Retry " + these
	case kind == countersign.EffectSubject:
		return "Send " + these + " now"
	}
	return "Run " + these + " now"
}
