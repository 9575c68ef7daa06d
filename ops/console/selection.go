package console

import (
	"errors"
	"net/url"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/ops"
)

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
