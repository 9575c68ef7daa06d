package console

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/ops/internal/digest"
)

const (
	longStory = 1_000 // entries; with more, ops.Show reads the whole audit log

	maxSummaryBytes = 160

	// minPause is the shortest time between two entries that gets a row of its own.
	minPause = time.Minute
)

// A storyPage is the data of story.html.
type storyPage struct {
	Record     record
	Verdict    *verdictCard
	Flows      []flowCard
	Done       *ops.Entry // what the operator has just done
	DoneLabel  string
	Caveat     string   // of what the operator has just done, or of what a retry would reach
	Own        *record  // the record itself, if it has an error or a note that the verdict lacks
	Stuck      []record // other records of the story that need somebody
	Tree       []treeNode
	Rows       []timelineRow
	GraphWidth int // in pixels
	Began      time.Time
	Took       time.Duration // until the last entry that has happened
	Earlier    int
	MoreURL    string // of the same page with more entries; empty if this is that page
	Unknown    []string
	JobsURL    string // of a trigger
	ActsURL    string // of the audit log, for the record
}

// A treeNode is a record of the story, below the one that has caused it.
type treeNode struct {
	record
	Depth     int
	Colour    int
	IsCurrent bool
}

// A timelineRow is an entry, or a divider between entries.
type timelineRow struct {
	Divider string
	IsNow   bool
	IsGap   bool // the divider stands for entries that are left out

	*ops.Entry
	Tag         string // its stage, or the kind of its step
	Label       string
	Explanation string
	Record      record
	IsNewRecord bool // the row before is about another one
	Linked      *record
	Delay       time.Duration // since the entry before
	Value       value         // its payload
	Events      []eventRow    // of a commit
	Graph       graph

	HasErrorAbove bool // its error is left out, because the page has it already
}

// An eventRow is an event or the snapshot of an owner.
type eventRow struct {
	Detail string
	Value  value
}

// A value is the data of the template "value". It is zero if there is none, or if the operator may not see it.
type value struct {
	Summary string // in one line
	Text    string
	IsCut   bool
	Bytes   int
}

func valueOf(payload []byte) value {
	v := value{Summary: strings.Join(strings.Fields(shorten(string(payload), maxSummaryBytes)), " "), Bytes: len(payload)}
	v.Text, v.IsCut = formatPayload(payload)
	return v
}

// storyOptions returns the options for the story that the page draws.
func (r *request) storyOptions() ops.ShowOptions {
	limit := digest.DefaultLimit
	if r.query.Get("entries") == strconv.Itoa(longStory) {
		limit = longStory
	}
	return digest.Options(ops.ShowOptions{Limit: limit})
}

// moreLink returns the link to the long form of a page, or "" if the request asks for the long form already.
func (r *request) moreLink(page string) string {
	if r.storyOptions().Limit == longStory {
		return ""
	}
	return extend(page, "entries", strconv.Itoa(longStory))
}

func showStory(r *request) (response, error) {
	story, err := r.store.story(r.Context(), countersign.Subject(r.query.Get("subject")), r.storyOptions())
	if err != nil {
		return response{}, err
	}
	data := r.storyPage(story, true)
	data.MoreURL = r.moreLink(data.Record.URL)
	if v := data.Verdict; v != nil && v.IsOwn && story.Verdict.State != "paused" { // each button is on the page once
		v.Record.Buttons = data.Record.Buttons
		data.Record.Buttons = nil
	}
	for _, e := range story.Entries {
		isOwnAct := !e.Planned && e.Subject == data.Record.Subject && e.By == r.operator.Name
		if isOwnAct && e.What == r.query.Get("done") { // a link alone can't claim it
			data.Done = &e
			data.DoneLabel = actLabel(data.Record, e.What)
			data.Caveat = caveatOf(ops.Action(e.What), story.Items[0])
		}
	}
	return response{template: "story", title: data.Record.Label, section: data.Record.list().link(), data: data}, nil
}

// caveatOf returns what an action that was just done may fail to bring about, or "".
func caveatOf(action ops.Action, item ops.Item) string {
	if action == ops.Undo {
		return item.UndoWarning
	}
	return ""
}

// storyPage returns the page of a record if hasHeading is set, and otherwise the result of a search.
func (r *request) storyPage(story ops.Story, hasHeading bool) storyPage {
	shown := digest.NewPage(story, r.storyOptions().Limit)
	data := storyPage{Record: r.record(story.Items[0]), Verdict: r.verdictOf(story), Earlier: shown.Earlier, Unknown: story.Unknown}
	data.ActsURL = actsLink(ops.ActFilter{Record: string(data.Record.Subject)})
	if data.Record.Kind == countersign.TriggerSubject {
		data.JobsURL = filterLink("list", ops.Filter{Kind: countersign.JobSubject, Trigger: data.Record.Subject, State: occurrence.Waiting})
	}
	records := map[countersign.Subject]record{}
	causes := map[countersign.Subject]countersign.Subject{}
	for _, item := range story.Items {
		records[item.Subject] = r.record(item)
		causes[item.Subject] = item.Cause
	}
	problems := digest.NewProblems(story)
	data.addCards(r, story, problems, hasHeading)
	for _, f := range shown.Flows {
		data.Flows = append(data.Flows, r.flowCard(f, records[f.Subject], problems))
	}
	data.Rows = timeline(shown.Rows, records, problems)
	var colours map[countersign.Subject]int
	colours, data.GraphWidth = drawGraph(data.Rows, causes)
	data.Tree = tree(shown.Items, records, colours)
	var times []time.Time
	for _, e := range story.Entries[min(shown.Earlier, len(story.Entries)):] {
		if !e.Planned {
			times = append(times, e.At)
		}
	}
	if len(times) > 0 {
		data.Began = slices.MinFunc(times, time.Time.Compare)
		data.Took = slices.MaxFunc(times, time.Time.Compare).Sub(data.Began)
	}
	return data
}

// callOf returns how the other system knows a call of a story, or "".
func callOf(story ops.Story, call countersign.Subject) string {
	for _, e := range slices.Backward(story.Entries) {
		if e.Subject == call && e.What == "called" {
			return e.Detail
		}
	}
	return ""
}

// timeline returns what has happened, and then what is planned. A plan can be overdue, and so older than the last entry.
func timeline(shown []digest.Row, records map[countersign.Subject]record, problems *digest.Problems) []timelineRow {
	known := func(s countersign.Subject) record {
		if r, ok := records[s]; ok {
			return r
		}
		return recordOf(s)
	}
	var rows []timelineRow
	var last *ops.Entry
	for n, folded := range shown {
		if folded.Folded > 0 {
			rows = append(rows, timelineRow{Divider: describeGap(folded), IsGap: true})
			continue
		}
		e := folded.Entry
		e.Error = problems.RowError(e)
		if e.By == reserved.Application {
			e.By = "the application"
		}
		row := timelineRow{Entry: &e, Record: known(e.Subject), IsNewRecord: last == nil || last.Subject != e.Subject}
		row.Label, row.Explanation = describe(e, row.Record)
		row.Explanation = digest.WithMeta(row.Explanation, e)
		row.Label = cmp.Or(folded.EventNames(), row.Label)
		for _, event := range folded.Events {
			row.Events = append(row.Events, eventRow{Detail: event.Detail, Value: valueOf(event.Payload)})
		}
		row.HasErrorAbove = e.Error != folded.Error
		row.Tag = e.Stage
		if isStep(e, row.Record) {
			row.Tag = strings.ReplaceAll(e.What, "_", " ")
		}
		if linked := known(e.Link); linked.URL != "" {
			row.Linked = &linked
		}
		row.Value = valueOf(e.Payload)
		switch {
		case e.Planned && (last == nil || !last.Planned):
			rows = append(rows, timelineRow{Divider: "Not yet happened", IsNow: true})
		case e.Planned || last == nil:
		case shown[n-1].Folded > 0 && e.At.UTC().YearDay() == last.At.UTC().YearDay(): // a gap is no pause
		case e.At.Sub(last.At) >= minPause:
			rows = append(rows, timelineRow{Divider: formatDuration(e.At.Sub(last.At)) + " later, " + e.At.UTC().Format("Mon 2 Jan 2006")})
		default:
			row.Delay = e.At.Sub(last.At)
		}
		rows = append(rows, row)
		last = &e
	}
	return rows
}

func describeGap(gap digest.Row) string {
	if gap.HasOnlyChildren {
		return count(gap.Folded, "child has", "children have") + " started."
	}
	return count(gap.Folded, "entry is", "entries are") + " left out."
}

func isStep(e ops.Entry, r record) bool {
	return r.Kind == countersign.JobSubject && (e.Stage == "step" || e.Stage == "call")
}

// describe returns the headline of an entry, and what else there is to say about it.
func describe(e ops.Entry, r record) (label, explanation string) {
	if isStep(e, r) {
		return e.StepLabel, strings.ReplaceAll(e.StepDetail, "_", " ")
	}
	if e.Stage == "act" {
		return actLabel(r, e.What), e.Detail
	}
	if rest, repeatsLabel := strings.CutPrefix(e.Detail+", ", r.Label+", "); repeatsLabel {
		return sentence(e.What), strings.TrimSuffix(rest, ", ")
	}
	return sentence(e.What), e.Detail
}

// tree puts each item below its cause.
func tree(items []ops.Item, records map[countersign.Subject]record, colours map[countersign.Subject]int) []treeNode {
	const maxDepth = 4 // of the indentation
	var nodes []treeNode
	added := map[countersign.Subject]bool{}
	var add func(s countersign.Subject, depth int)
	add = func(s countersign.Subject, depth int) {
		if added[s] {
			return
		}
		added[s] = true
		nodes = append(nodes, treeNode{record: records[s], Depth: min(depth, maxDepth), Colour: colours[s], IsCurrent: s == items[0].Subject})
		for _, item := range items {
			if item.Cause == s {
				add(item.Subject, depth+1)
			}
		}
	}
	for _, item := range items {
		if _, hasCause := records[item.Cause]; !hasCause {
			add(item.Subject, 0)
		}
	}
	for _, item := range items { // applications can set causes, also in a circle
		add(item.Subject, 0)
	}
	return nodes
}
