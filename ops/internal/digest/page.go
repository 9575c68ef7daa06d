package digest

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"slices"
	"strings"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/failurelog"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/ops/internal/display"
	"github.com/countersign/countersign/ops/internal/wording"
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

// A Row is a line of a timeline: an entry, a commit of an owner with its events, or a gap.
type Row struct {
	model.Entry
	Events []model.Entry // or the snapshot; only a story with payloads has them

	// Folded is the number of entries that a gap stands for, and 0 in any other row. A gap has the time of the first.
	Folded          int
	HasOnlyChildren bool // each of those entries is the start of a child
}

func (r Row) countEntries() int { return cmp.Or(r.Folded, 1+len(r.Events)) }

// WithMeta adds the metadata of an entry to a text about it.
func WithMeta(text string, e model.Entry) string {
	if e.Meta == "" {
		return text
	}
	return strings.TrimPrefix(text+", meta "+e.Meta, ", ")
}

func isStartOfChild(e model.Entry) bool {
	return (e.What == "child" || e.What == "undo_child") && e.Link != ""
}

// withoutOutcome returns a child's entry with only what was true at its time, which is the child's start.
func withoutOutcome(e model.Entry) model.Entry {
	const state = "started"
	return model.Entry{
		At: e.At, Subject: e.Subject, Stage: e.Stage, What: e.What, Link: e.Link,
		Detail: e.StepLabel + ": " + state, StepLabel: e.StepLabel, StepDetail: state,
	}
}

// IsEventOfOwner reports whether an entry is an event or the snapshot of an owner.
func IsEventOfOwner(e model.Entry) bool {
	return e.Stage == "event" && strings.HasPrefix(string(e.Subject), countersign.OwnerSubject+"/")
}

// Rows returns the entries in their order, with one row for each commit of an owner. The row of a child says only
// that the child has started: see [Flow.OutcomeOf].
func Rows(entries []model.Entry) (rows []Row) {
	type commit struct {
		owner    countersign.Subject
		position uint64
	}
	rowOf := map[commit]int{}
	for _, e := range entries {
		if isStartOfChild(e) {
			e = withoutOutcome(e)
		}
		id := commit{e.Subject, e.Commit}
		if !IsEventOfOwner(e) {
			rowOf[id] = len(rows)
			rows = append(rows, Row{Entry: e})
			continue
		}
		if _, hasRow := rowOf[id]; !hasRow { // its inbox record was pruned, or is left out
			rowOf[id] = len(rows)
			rows = append(rows, Row{Entry: model.Entry{
				At: e.At, Subject: e.Subject, Stage: "commit", What: "handled", Detail: fmt.Sprint("now at position ", e.Commit),
			}})
		}
		row := &rows[rowOf[id]]
		row.Events = append(row.Events, e)
	}
	return rows
}

// EventNames returns the names of a commit's events, as in "item-added ×2, placed". It is empty if none has a name.
func (r Row) EventNames() string {
	names := make([]string, len(r.Events))
	for n, e := range r.Events {
		names[n] = nameOf(e)
	}
	if cmp.Or(names...) == "" {
		return ""
	}
	var runs []string
	for len(names) > 0 {
		length := 1
		for length < len(names) && names[length] == names[0] {
			length++
		}
		run := cmp.Or(names[0], "event")
		if length > 1 {
			run += fmt.Sprint(" ×", length)
		}
		runs = append(runs, run)
		names = names[length:]
	}
	return strings.Join(runs, ", ")
}

// nameOf returns the field "type" of an event in JSON, where durable.Types stores the name, or else "".
func nameOf(e model.Entry) string {
	var event struct{ Type string }
	if e.What != "event" || json.Unmarshal(e.Payload, &event) != nil {
		return ""
	}
	return fmt.Sprintf("%.80s", event.Type)
}

// Headline divides the text of a verdict into the finding, and a footnote about the limits of the search.
func Headline(v model.Verdict) (headline, footnote string) {
	headline, isCut := strings.CutSuffix(v.Text, " "+wording.SearchIsCut)
	if isCut {
		footnote = wording.SearchIsCut
	}
	return headline, footnote
}

// Problems remembers what a page has said about each problem of a story. A job and its calls have one problem, and so
// have a child and the parent that fails with its error. Other jobs have one each, even if their errors are the same.
type Problems struct {
	doubts  map[countersign.Subject]bool                // that the page has told
	jobs    map[countersign.Subject]countersign.Subject // of the calls, the deliveries of a gate, and such children
	inCards map[countersign.Subject][]string            // the errors above the timeline
	inRow   map[countersign.Subject]string              // the last error in the timeline
}

// NewProblems returns the problems of a page that shows the story's verdict, and no error yet.
func NewProblems(s model.Story) *Problems {
	p := &Problems{
		doubts: map[countersign.Subject]bool{}, jobs: map[countersign.Subject]countersign.Subject{},
		inCards: map[countersign.Subject][]string{}, inRow: map[countersign.Subject]string{},
	}
	for _, i := range s.Items {
		kind, _, _ := i.Subject.Parse()
		causeKind, _, _ := i.Cause.Parse()
		if kind == countersign.DeliverySubject && causeKind == countersign.JobSubject && !inspect.IsNewJob(i.Subject) {
			p.jobs[i.Subject] = i.Cause
		}
		_, _, isChild := jobstep.ParseChildID(i.OwnID)
		hasItsError := func(parent model.Item) bool { return parent.Subject == i.Cause && quotes(parent.Error, i.Error) }
		if isChild && i.State == "failed" && slices.ContainsFunc(s.Items, hasItsError) {
			p.jobs[i.Subject] = i.Cause
		}
	}
	p.doubts[p.Of(s.Verdict.Subject)] = s.Verdict.State == string(jobwait.InDoubt)
	return p
}

// Of returns the record that stands for the problem of s: the topmost job that has it, or else s itself.
func (p *Problems) Of(s countersign.Subject) countersign.Subject {
	for range len(p.jobs) { // an application can set causes in a circle
		s = cmp.Or(p.jobs[s], s)
	}
	return s
}

// Note returns the note of a record, without a doubt that the verdict or an earlier note has told.
func (p *Problems) Note(s countersign.Subject, note string) string {
	rest := note
	for _, doubt := range []string{wording.CallInDoubt, wording.JobInDoubt, wording.EffectInDoubt} {
		rest = strings.ReplaceAll(rest, doubt+" ", "")
	}
	if p.doubts[p.Of(s)] {
		return rest
	}
	p.doubts[p.Of(s)] = rest != note
	return note
}

// CardError returns the error to show with a record above the timeline, or "" if the page has it already.
func (p *Problems) CardError(s countersign.Subject, text string) string {
	if p.isInCard(s, text) {
		return ""
	}
	p.inCards[p.Of(s)] = append(p.inCards[p.Of(s)], text)
	return text
}

// RowError returns the error to show in a row of the timeline, or "" if a card or the problem's last error is the same.
func (p *Problems) RowError(e model.Entry) string {
	if e.Error == "" || p.isInCard(e.Subject, e.Error) || quotes(p.inRow[p.Of(e.Subject)], e.Error) {
		return ""
	}
	p.inRow[p.Of(e.Subject)] = e.Error
	return e.Error
}

func (p *Problems) isInCard(s countersign.Subject, text string) bool {
	return slices.ContainsFunc(p.inCards[p.Of(s)], func(shown string) bool { return quotes(shown, text) })
}

// quotes reports whether a shown error is another one, wraps it, or is its longer form.
func quotes(shown, other string) bool {
	core := strings.TrimPrefix(other, flowstore.FailedErrorPrefix) // a parent wraps its child's error without these words
	return strings.Contains(": "+shown+": ", ": "+core+": ") || failurelog.Shorten(shown) == other
}
