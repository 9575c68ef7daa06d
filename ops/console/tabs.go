package console

import (
	"errors"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/filterfield"
	"github.com/countersign/countersign/ops/internal/list"
)

// tabs are the links above a list.
type tabs struct {
	States  []tab
	Reasons []tab // for which jobs wait
}

type tab struct {
	Label, URL string
	Count      string // empty if it is not known
	Tone       tone   // of the count
	IsCurrent  bool
}

// commonWaits have a tab even while no job waits for them.
var commonWaits = []jobwait.Wait{jobwait.Due, jobwait.Scheduled, jobwait.Retrying}

// tabLink leads to the tab of a filter's state, even if that is empty: see [request.leavesTabOpen].
func tabLink(f ops.Filter) string {
	if f.State == "" && f.Kind != "" {
		return filterLink("list", f) + "&state="
	}
	return filterLink("list", f)
}

// leavesTabOpen reports whether a request opens a list, as the menu does, and asks for no certain tab, page or search.
func (r *request) leavesTabOpen(f ops.Filter) bool {
	return f.Kind != "" && !r.query.Has("state") && f.After == "" && !filterfield.IsSearch(f)
}

// firstTabWithRecords is for a filter whose default tab is empty. If all tabs are, or after an error, it returns that filter.
func (r *request) firstTabWithRecords(f ops.Filter, counts []ops.StateCount) (ops.Filter, ops.Page, error) {
	for _, name := range tabNames(f.Kind) {
		other := f
		other.State = occurrence.State(name)
		other.Newest = showsNewestFirst(other.State)
		counted, isCounted := countOf(counts, name) // finished jobs are not
		if (isCounted && counted.Count == 0) || listOf(other).title != listOf(f).title {
			continue
		}
		page, err := r.readPage(other)
		switch {
		case errors.Is(err, errors.ErrUnsupported):
		case err != nil:
			return f, ops.Page{}, err
		case len(page.Items) > 0:
			return other, page, nil
		}
	}
	return f, ops.Page{}, nil
}

// stateTabs returns a tab for each state of a kind. counts is nil if they are not known.
func stateTabs(kind listKind, f ops.Filter, counts []ops.StateCount) tabs {
	var all tabs
	current := f.State
	names := tabNames(kind.kind)
	switch ofDefault := slices.IndexFunc(names, func(name string) bool { return stateOf(name).Label == kind.allLabel }); {
	case kind.states != nil:
		names = kind.states
	case ofDefault < 0: // the default list gets a tab of its own, unless it is the list of one state
		names = slices.Insert(names, 0, "")
	case current == "":
		current = occurrence.State(names[ofDefault])
	}
	for _, name := range names {
		f.State = occurrence.State(name)
		badge := stateOf(name)
		if name == "" {
			badge = state{Label: kind.allLabel, Tone: neutral}
		}
		if badge.Label == needsAttention {
			badge.Tone = bad
		}
		counted, isCounted := countOf(counts, name)
		t := tab{Label: badge.Label, URL: tabLink(f), IsCurrent: f.State == current}
		if isCounted {
			t.setCount(counted, badge.Tone)
		}
		wait := jobwait.Wait(name)
		isReason := kind.kind == countersign.JobSubject && (name == stateAbandoned || slices.Contains(jobwait.All(), wait))
		isCommon := isCounted && slices.Contains(commonWaits, wait)
		switch {
		case slices.Contains(rareStates, name) && !t.IsCurrent && !mayHaveRecords(f, counted):
		case !isReason:
			all.States = append(all.States, t)
		case t.IsCurrent || isCommon || mayHaveRecords(f, counted) || counts == nil:
			all.Reasons = append(all.Reasons, t)
		}
	}
	return all
}

// rareStates have a tab only while they have records. Most stores never have any.
var rareStates = []string{stateDeadlocked, stateUnread, stateWarned, stateReplaying}

// tabNames returns the states of a kind in the order of their tabs. "running" follows "waiting", and stands for "claimed".
func tabNames(kind string) []string {
	var names []string
	for _, name := range list.States(kind) {
		switch name {
		case string(occurrence.Waiting):
			names = append(names, name, stateRunning)
		case string(occurrence.InProgress), stateRunning:
		default:
			names = append(names, name)
		}
	}
	return names
}

// kindTabs splits what needs attention by its kinds. A kind of which nothing does has no tab. With an error, it returns the first tab.
func (r *request) kindTabs(f ops.Filter) (tabs, error) {
	all := []tab{{Label: everyKind.allLabel, URL: filterLink("list", f), IsCurrent: true}}
	var total ops.StateCount
	for _, kind := range listKinds {
		ofKind := f
		ofKind.Kind = kind.kind
		switch kind.kind {
		case countersign.TriggerSubject, countersign.OwnerSubject: // a pause is somebody's decision, and so is the end of an owner
			continue
		case countersign.ScheduleSubject: // their default list has all of them
			ofKind.State = stateFailing
		}
		counts, err := r.store.counts(r.Context(), ofKind)
		if err != nil {
			return tabs{States: all[:1]}, err
		}
		counted, _ := countOf(counts, string(ofKind.State))
		inDoubt, _ := countOf(counts, string(jobwait.InDoubt)) // their calls count for them
		counted.Count = max(counted.Count-inDoubt.Count, 0)
		if mayHaveRecords(f, counted) {
			t := tab{Label: kind.title, URL: filterLink("list", ofKind)}
			t.setCount(counted, bad)
			all = append(all, t)
			total.Count += counted.Count
			total.AtLeast = total.AtLeast || counted.AtLeast
		}
	}
	all[0].setCount(total, bad)
	return tabs{States: all}, nil
}

func countOf(counts []ops.StateCount, state string) (ops.StateCount, bool) {
	if i := slices.IndexFunc(counts, func(c ops.StateCount) bool { return c.State == state }); i >= 0 {
		return counts[i], true
	}
	return ops.StateCount{}, false
}

// mayHaveRecords is also true if a search has stopped before it has found any.
func mayHaveRecords(f ops.Filter, counted ops.StateCount) bool {
	return counted.Count > 0 || (filterfield.IsSearch(f) && counted.AtLeast)
}

// setCount leaves a tab without a count if counting has stopped at 0, which says nothing.
func (t *tab) setCount(counted ops.StateCount, ifAny tone) {
	if counted.Count == 0 && counted.AtLeast {
		return
	}
	t.Count = formatCount(counted.Count, counted.AtLeast)
	t.Tone = neutral
	if counted.Count > 0 {
		t.Tone = ifAny
	}
}

// formatCount marks a count that has stopped early.
func formatCount(n int, atLeast bool) string {
	if atLeast {
		return formatNumber(n) + "+"
	}
	return formatNumber(n)
}
