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
}

// hasFailuresToGroup reports whether groups can say more than the first page of a list does.
func hasFailuresToGroup(f ops.Filter, page ops.Page) bool {
	isOver := f.State == occurrence.Completed || f.State == occurrence.Cancelled
	hasSeveral := len(page.Items) > 1 || page.Next != ""
	return !isOver && hasSeveral && slices.ContainsFunc(page.Items, func(item ops.Item) bool { return item.Error != "" })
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
			Count: formatCount(g.Count, found.IsCut), Error: shortenMiddle(g.Example.Error, maxErrorBytes), First: g.First, Last: g.Last, URL: filterLink("list", group),
		}
		if action, label := remedyOfGroup(f.Kind, g.Example, shown.Count); action != "" && r.operator.MayAct {
			shown.Buttons = append(shown.Buttons, button{Label: label, URL: bulkLink(group, action), IsPrimary: true})
		}
		if f.Error != g.Pattern {
			shown.Buttons = append(shown.Buttons, button{Label: "Show", URL: shown.URL})
		}
		all.Groups = append(all.Groups, shown)
	}
	return all, nil
}

// remedyOfGroup returns the action that tries the records of a group again, or "".
func remedyOfGroup(kind string, example ops.Item, count string) (action ops.Action, label string) {
	these := "these " + count
	if count == "1" {
		these = "this one"
	}
	switch {
	case slices.Contains(example.Actions, ops.Retry):
		return ops.Retry, "Retry " + these
	case !slices.Contains(example.Actions, ops.Run):
		return "", ""
	case kind == countersign.EffectSubject:
		return ops.Run, "Send " + these + " now"
	}
	return ops.Run, "Run " + these + " now"
}
