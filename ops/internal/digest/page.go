package digest

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ops/internal/display"
	"github.com/countersign/countersign/ops/model"
)

// DefaultLimit is the usual limit of a story's entries. A higher limit also shows each step of a long flow.
const DefaultLimit = 200

// latestRows is how many rows at the end of a long flow's timeline are shown even if they have no problem.
const latestRows = 15

// Options returns the options with which to read a story for [NewPage].
func Options(o model.ShowOptions) model.ShowOptions {
	display.Enable(&o)
	return o
}

// A Page has the records, the flows and the timeline of a story, as the console and the CLI draw them.
type Page struct {
	Items   []model.Item
	Flows   []Flow
	Rows    []Row
	Earlier int // entries before the rows that the limit has cut off
}

// NewPage chooses what to show of a story that was read with [Options]. limit is that of the options.
func NewPage(s model.Story, limit int) Page {
	limit = cmp.Or(limit, DefaultLimit)
	if limit < 0 {
		limit = math.MaxInt
	}
	p := Page{Rows: Rows(s.Entries)}
	c := newChooser(s, limit)
	for _, f := range s.Flows {
		p.Flows = append(p.Flows, c.chooseOfFlow(f))
	}
	p.Items = c.chooseItems(s)
	if len(c.isLong) > 0 {
		p.Rows = c.foldRows(p.Rows)
	}
	first := len(p.Rows)
	for first > 0 && limit > 0 {
		first--
		limit -= 1 + len(p.Rows[first].Events)
	}
	for _, row := range p.Rows[:first] {
		p.Earlier += row.countEntries()
	}
	p.Rows = p.Rows[first:]
	return p
}

// chooseItems leaves out the children that have no bar, if they have ended and the page says nothing else about them.
func (c *chooser) chooseItems(s model.Story) []model.Item {
	isNeeded := map[countersign.Subject]bool{s.Verdict.Subject: true}
	for _, i := range s.Items {
		isNeeded[i.Cause] = true
	}
	for _, e := range s.Entries {
		isNeeded[e.Subject] = true
	}
	return slices.DeleteFunc(slices.Clone(s.Items), func(i model.Item) bool {
		hasBar, isChild := c.isShown[stepOf(c.children[i.Subject])]
		isSettled := (i.State == "completed" || i.State == "cancelled") && i.Unread == 0
		return isChild && !hasBar && isSettled && !isNeeded[i.Subject]
	})
}

func stepOf(e model.Entry) stepID {
	return stepID{flow: e.Subject, name: e.StepLabel, isUndo: strings.HasPrefix(e.What, "undo_")}
}

// foldRows replaces each run of rows that a long flow's timeline leaves out with one row that counts them.
func (c *chooser) foldRows(rows []Row) (folded []Row) {
	shown := 0
	firstGapOf := map[countersign.Subject]int{} // the earliest gap with a child of each flow
	for _, row := range slices.Backward(rows) {
		if c.showsRow(row, shown < latestRows) {
			folded = append(folded, row)
			shown++
			continue
		}
		if len(folded) == 0 || folded[len(folded)-1].Folded == 0 {
			folded = append(folded, Row{HasOnlyChildren: true})
		}
		gap := &folded[len(folded)-1]
		gap.At = row.At
		gap.Folded += row.countEntries()
		_, isOfCurrentRound := c.isShown[stepOf(row.Entry)] // a story has only the last children of an ended round
		gap.HasOnlyChildren = gap.HasOnlyChildren && isStartOfChild(row.Entry) && isOfCurrentRound
		if isStartOfChild(row.Entry) {
			firstGapOf[row.Subject] = len(folded) - 1
		}
	}
	for flow, gap := range firstGapOf {
		folded[gap].Folded += c.unreadChildren[flow]
	}
	slices.Reverse(folded)
	return folded
}

// showsRow reports whether a row stays in the timeline of a long flow. A step has a row if it has a bar.
func (c *chooser) showsRow(row Row, isLatest bool) bool {
	if isShown, isStep := c.isShown[stepOf(row.Entry)]; isStep {
		return isShown
	}
	switch {
	case c.isLong[row.Subject] && isStartOfChild(row.Entry): // of an ended round
		return false
	case isLatest, row.Failed, row.Stage == "act":
		return true
	case c.isLong[row.Subject]:
		return row.Stage == "job" // the flow's start, its undoing and its end
	}
	kind, _, _ := row.Subject.Parse()
	if kind == countersign.OwnerSubject { // each step can have made a commit
		return false
	}
	cause := c.causes[row.Subject] // a short child keeps its messages and jobs, however long its parent is
	return c.isInFocus[row.Subject] || (c.isInFocus[cause] && !c.isLong[cause])
}
