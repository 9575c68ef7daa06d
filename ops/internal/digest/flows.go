package digest

import (
	"cmp"
	"math"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/model"
)

// By default, these limits hold for each list of a flow: its steps, its children, its undos and its signals.
const (
	maxShortList  = 20 // a list of this length is shown whole
	latestOfList  = 10 // are shown of a longer list, unless it has the children
	maxProblems   = 10 // are shown besides the latest, the worst first
	maxStragglers = 5  // the unfinished children of a fan-out are shown once only so many are left
)

// problemStates are the states of steps and children that need attention, the worst last.
var problemStates = []string{"failed", "retrying", "left", "deadlocked", "held", "in_doubt"}

// endStates are the states of children that have ended.
var endStates = []string{"done", "undone", "failed", "cancelled", "left", "ended"}

// A Flow is the progress of a flow, with only the steps, children, undos and signals that a page shows.
type Flow struct {
	model.FlowProgress
	Hidden      struct{ Steps, Children, Undos, Signals int } // how many are left out
	ChildCounts []StateCount                                  // of all children of a fan-out, if all were read; the worst last

	children map[countersign.Subject]model.Entry
}

// A StateCount says how many children have a state.
type StateCount struct {
	State string
	Count int
}

// OutcomeOf returns the result and the error of a child, which its row lacks. Both are empty for any other step. The
// error is also empty if the page has it already.
func (f Flow) OutcomeOf(s model.FlowStep, problems *Problems) (result []byte, errorText string) {
	if s.Kind != "child" {
		return nil, ""
	}
	e := f.children[s.Link]
	return e.Payload, problems.RowError(model.Entry{Subject: s.Link, Error: e.Error})
}

// A stepID names a step of a flow's current round.
type stepID struct {
	flow   countersign.Subject
	name   string
	isUndo bool
}

// A chooser decides what a page shows of the long flows of a story.
type chooser struct {
	maxWhole  int                                         // the length of the longest list that is shown whole
	latest    int                                         // how many of its last elements a longer list shows
	causes    map[countersign.Subject]countersign.Subject // of each item
	children  map[countersign.Subject]model.Entry         // the entry that starts each child
	isInFocus map[countersign.Subject]bool                // the story's record, the verdict's problem, and their causes
	isLong    map[countersign.Subject]bool                // has only the flows of which something is left out
	isShown   map[stepID]bool

	unreadChildren map[countersign.Subject]int // of each flow; they have no entries
}

func newChooser(s model.Story, limit int) *chooser {
	c := &chooser{
		maxWhole:  maxShortList,
		latest:    latestOfList,
		causes:    map[countersign.Subject]countersign.Subject{},
		children:  map[countersign.Subject]model.Entry{},
		isInFocus: map[countersign.Subject]bool{},
		isLong:    map[countersign.Subject]bool{},
		isShown:   map[stepID]bool{},

		unreadChildren: map[countersign.Subject]int{},
	}
	switch {
	case limit > DefaultLimit:
		c.maxWhole = math.MaxInt
	case limit < DefaultLimit: // the operator has asked for so many
		c.maxWhole = limit
		c.latest = limit
	}
	for _, e := range s.Entries {
		if isStartOfChild(e) {
			c.children[e.Link] = e
		}
	}
	for _, i := range s.Items {
		c.causes[i.Subject] = i.Cause
	}
	focusOn := func(subject countersign.Subject) {
		for ; subject != "" && !c.isInFocus[subject]; subject = c.causes[subject] {
			c.isInFocus[subject] = true
		}
	}
	focusOn(s.Items[0].Subject)
	if s.Verdict.NeedsAttention {
		focusOn(s.Verdict.Subject)
	}
	return c
}

// chooseOfFlow returns what the page shows of a flow, and notes that for [chooser.foldRows].
func (c *chooser) chooseOfFlow(all model.FlowProgress) Flow {
	f := Flow{FlowProgress: all, children: c.children}
	f.Steps, f.Hidden.Steps = choose(all.Steps, c.maxWhole, c.latest, c.rankStep)
	f.Children, f.Hidden.Children = c.chooseChildren(all.Children)
	unreadChildren := all.Earlier // a story for display leaves out nothing else
	f.Hidden.Children += unreadChildren
	c.unreadChildren[f.Subject] = unreadChildren
	f.Undos, f.Hidden.Undos = choose(all.Undos, c.maxWhole, c.latest, c.rankStep)
	f.Signals, f.Hidden.Signals = choose(all.Signals, c.maxWhole, c.latest, rankSignal)
	previous, hidden := choose(all.Previous, c.maxWhole, c.latest, c.rankStep)
	f.Previous = previous
	f.Older += hidden
	if len(all.Children) > min(c.maxWhole, maxShortList) && unreadChildren == 0 {
		f.ChildCounts = countStates(all.Children)
	}
	if max(len(all.Steps), len(all.Children), len(all.Undos), len(all.Signals), len(all.Previous)) > c.maxWhole {
		c.isLong[f.Subject] = true
	}
	c.noteSteps(all, false)
	c.noteSteps(f.FlowProgress, true)
	return f
}

func (c *chooser) noteSteps(f model.FlowProgress, isShown bool) {
	for _, s := range slices.Concat(f.Steps, f.Children) {
		c.isShown[stepID{flow: f.Subject, name: s.Name}] = isShown
	}
	for _, s := range f.Undos {
		c.isShown[stepID{flow: f.Subject, name: s.Name, isUndo: true}] = isShown
	}
}

// chooseChildren gives the latest children no preference, because children end in any order.
func (c *chooser) chooseChildren(all []model.FlowStep) (shown []model.FlowStep, hidden int) {
	hasEnded := func(s model.FlowStep) bool { return slices.Contains(endStates, s.State) }
	unfinished := slices.DeleteFunc(slices.Clone(all), hasEnded)
	return choose(all, c.maxWhole, 0, func(s model.FlowStep) int {
		if len(unfinished) <= maxStragglers && !hasEnded(s) {
			return max(c.rankStep(s), rankNotable)
		}
		return c.rankStep(s)
	})
}

// The ranks say how much a step or a signal needs attention.
const (
	rankNone = iota
	rankNotable
	rankProblem // plus the index in problemStates
	rankInFocus = math.MaxInt
)

func (c *chooser) rankStep(s model.FlowStep) int {
	switch {
	case c.isInFocus[s.Link]: // such as a child whose own child is held
		return rankInFocus
	case slices.Contains(problemStates, s.State):
		return rankProblem + slices.Index(problemStates, s.State)
	case s.Attempts > 0, s.By != "":
		return rankNotable
	}
	return rankNone
}

func rankSignal(s model.FlowSignal) int {
	if s.IsUnread || s.IsOverlooked {
		return rankProblem
	}
	return rankNone
}

// choose returns a list whole if it has at most maxWhole elements. Of a longer list, it returns the latest elements and
// those with the highest ranks, in their order.
func choose[T any](all []T, maxWhole, latest int, rank func(T) int) (shown []T, hidden int) {
	if len(all) <= maxWhole {
		return all, 0
	}
	earlier := all[:len(all)-latest]
	var problems []int
	for n, element := range earlier {
		if rank(element) > rankNone {
			problems = append(problems, n)
		}
	}
	slices.SortStableFunc(problems, func(a, b int) int { return cmp.Compare(rank(all[b]), rank(all[a])) })
	problems = problems[:min(len(problems), maxProblems)]
	slices.Sort(problems)
	for _, n := range problems {
		shown = append(shown, all[n])
	}
	shown = append(shown, all[len(earlier):]...)
	return shown, len(all) - len(shown)
}

func countStates(children []model.FlowStep) (counts []StateCount) {
	byState := map[string]int{}
	for _, child := range children {
		byState[child.State]++
	}
	for state, count := range byState {
		counts = append(counts, StateCount{State: state, Count: count})
	}
	place := func(c StateCount) int {
		if c.State == "done" { // the bar fills from the left, like a progress bar
			return math.MinInt
		}
		return slices.Index(problemStates, c.State)
	}
	slices.SortFunc(counts, func(a, b StateCount) int {
		return cmp.Or(cmp.Compare(place(a), place(b)), cmp.Compare(a.State, b.State))
	})
	return counts
}
