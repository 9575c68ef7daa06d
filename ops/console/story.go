package console

import (
	"cmp"
	"fmt"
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

// addCards gives each problem of a story one card. hasHeading says that the page is that of the story's first record.
func (data *storyPage) addCards(r *request, story ops.Story, problems *digest.Problems, hasHeading bool) {
	own := data.Record
	own.Note = problems.Note(own.Subject, own.Note)
	if v := data.Verdict; v != nil {
		sharesCard := hasHeading && !v.IsOwn && problems.Of(own.Subject) == problems.Of(v.Record.Subject)
		if sharesCard {
			v.Record.Note = strings.TrimSpace(v.Record.Note + " " + own.Note)
			own.Note = ""
			if shortError(own.Error) == v.Record.Error { // a record's own page has its whole error
				v.Record.Error = own.Error
			}
		}
		v.Record.Error = problems.CardError(v.Record.Subject, v.Record.Error)
		if sharesCard {
			v.OwnError = problems.CardError(own.Subject, own.Error)
			own.Error = ""
		}
	}
	if hasHeading && (data.Verdict == nil || !data.Verdict.IsOwn) {
		own.Error = problems.CardError(own.Subject, own.Error)
		switch {
		case own.Error == "" && story.Items[0].HeldDescendants > 0: // the problem is a descendant's, which has the card
			data.Caveat = strings.TrimSpace(data.Caveat + " " + own.Note)
		case own.Error != "" || own.Note != "":
			data.Own = &own
		}
	}
	for _, other := range r.rows(story.Items[1:]) {
		isStuck := stateOf(other.State).Tone == bad || (other.State == "paused" && story.Verdict.State != "paused")
		hasCard := other.Subject == story.Verdict.Subject || waitsForCall(other, story.Items)
		if len(data.Stuck) < maxConcerns && isStuck && !hasCard {
			other.Error = problems.CardError(other.Subject, shortError(other.Error))
			data.Stuck = append(data.Stuck, other)
		}
	}
}

// waitsForCall reports whether a job is in doubt about a call among the items. The call has the buttons that help.
func waitsForCall(job record, items []ops.Item) bool {
	return job.State == "in_doubt" && slices.ContainsFunc(items, func(i ops.Item) bool {
		return i.Cause == job.Subject && slices.Contains(i.Actions, ops.Found)
	})
}

// A verdictCard is the data of the template "verdict".
type verdictCard struct {
	Text     string
	Footnote string // about the limits of the search
	Tone     tone
	Icon     string
	Record   record // that decides, with the buttons that help
	Call     string // how the other system knows a call in doubt
	OwnError string // of the page's own record, if that has the same problem in other words

	IsOwn bool // the record is the one whose story the page shows
}

// verdictTones are those of the verdicts that don't need attention. The others are neutral.
var verdictTones = map[string]tone{"done": good, "running": busy, "waiting": busy, "retrying": warning, "failed": warning}

// verdictOf returns nil for a story without a verdict.
func (r *request) verdictOf(story ops.Story) *verdictCard {
	v := story.Verdict
	at := slices.IndexFunc(story.Items, func(i ops.Item) bool { return i.Subject == v.Subject })
	if at < 0 {
		return nil
	}
	card := &verdictCard{Tone: neutral, Icon: "search", Record: r.rows(story.Items[at : at+1])[0], IsOwn: at == 0}
	card.Text, card.Footnote = digest.Headline(v)
	card.Record.Note = digest.NewProblems(story).Note(v.Subject, card.Record.Note)
	if known, hasTone := verdictTones[v.State]; hasTone {
		card.Tone = known
	}
	if v.NeedsAttention {
		card.Tone = bad
	}
	switch card.Tone {
	case good:
		card.Icon = "check"
	case warning, bad:
		card.Icon = "alert"
	case busy, neutral:
		card.Icon = card.Record.Kind
	}
	if !card.IsOwn { // its own story has all of it
		card.Record.Error = shortError(card.Record.Error)
	}
	if v.State == "paused" {
		card.Record.Buttons = r.resumeButtons(story.Items, story.Items[at])
	}
	if slices.Contains(story.Items[at].Actions, ops.Found) {
		card.Call = callOf(story, v.Subject)
	}
	return card
}

// offerRetryOfAll adds the retry of a flow to a verdict about another record, if the flow waits for several held ones.
// A search needs that, because it has no heading with the flow's own buttons. card can be nil.
func (r *request) offerRetryOfAll(card *verdictCard, flow ops.Item) {
	if card == nil || card.IsOwn || flow.HeldDescendants < 2 || !r.operator.MayAct {
		return
	}
	all := button{Label: "Retry all " + count(flow.HeldDescendants, "held flow", "held flows"), URL: actionLink(flow.Subject, ops.Retry)}
	for i, b := range card.Record.Buttons {
		if b.URL == actionLink(card.Record.Subject, ops.Retry) {
			all.IsPrimary = b.IsPrimary && len(flow.OldDescendants) == 0
			card.Record.Buttons[i].IsPrimary = false
		}
	}
	card.Record.Buttons = slices.Insert(card.Record.Buttons, 0, all)
}

// resumeButtons returns the buttons of the paused job kind for which a job waits.
func (r *request) resumeButtons(items []ops.Item, job ops.Item) []button {
	at := slices.IndexFunc(items, func(i ops.Item) bool { return i.State == "paused" && i.Name == job.Name && i.Tenant == job.Tenant })
	if at < 0 {
		return nil
	}
	return r.record(items[at]).Buttons
}

// Beside the timeline, each record has a line from its first entry to its last one, which branches off the line of its cause.
// Each row draws its own part, because only the browser knows how high a row is.
const (
	maxLanes   = 5 // further records share the last one
	numColours = 6 // the classes c1 to c6 in the style sheet
	laneWidth  = 16
	nodeY      = 22
)

// A graph is the part of the drawing that belongs to one row.
type graph struct {
	Lines  []graphLine
	Branch string // a path from the cause's lane to the node
	X      int    // of the node
	Colour int    // of the node and the branch
}

type graphLine struct {
	X, Colour int
	From, To  string
}

// A thread is the line of one record. Position 2n is the upper edge of row n, and 2n+1 is its node.
type thread struct {
	from, to     int
	lane, colour int
}

func (t *thread) x() int { return t.lane*laneWidth + laneWidth/2 + 2 }

// drawGraph sets the graphs of the rows. It returns the colours of the records, and the width in pixels.
func drawGraph(rows []timelineRow, causes map[countersign.Subject]countersign.Subject) (map[countersign.Subject]int, int) {
	bySubject := map[countersign.Subject]*thread{}
	var threads []*thread
	reach := func(s countersign.Subject, position int) *thread {
		t := bySubject[s]
		if t == nil {
			t = &thread{from: position, colour: len(threads)%numColours + 1}
			bySubject[s] = t
			threads = append(threads, t)
		}
		t.to = position
		return t
	}
	hasEntries := map[countersign.Subject]bool{}
	for _, row := range rows {
		hasEntries[row.Record.Subject] = row.Entry != nil
	}
	branches := map[int]*thread{} // by row
	for i, row := range rows {
		if row.Entry == nil {
			continue
		}
		if cause := causes[row.Subject]; bySubject[row.Subject] == nil && hasEntries[cause] && cause != row.Subject {
			branches[i] = reach(cause, 2*i)
		}
		reach(row.Subject, 2*i+1)
	}
	lanes := assignLanes(threads)
	for i := range rows {
		g := &rows[i].Graph
		g.Lines = linesOfRow(threads, i)
		if rows[i].Entry == nil {
			continue
		}
		own := bySubject[rows[i].Subject]
		g.X = own.x()
		g.Colour = own.colour
		if cause := branches[i]; cause != nil {
			g.Branch = fmt.Sprintf("M%d 0C%[1]d %d %d %d %[3]d %[5]d", cause.x(), nodeY*3/4, g.X, nodeY/4, nodeY)
		}
	}
	colours := map[countersign.Subject]int{}
	for s, t := range bySubject {
		colours[s] = t.colour
	}
	return colours, lanes*laneWidth + 4
}

// assignLanes gives each thread the first free lane, and returns the number of lanes. The threads are in the order of their beginnings.
func assignLanes(threads []*thread) int {
	var ends []int
	for _, t := range threads {
		t.lane = slices.IndexFunc(ends, func(end int) bool { return end < t.from-1 })
		if t.lane < 0 && len(ends) < maxLanes {
			ends = append(ends, 0)
		}
		if t.lane < 0 {
			t.lane = len(ends) - 1
		}
		ends[t.lane] = max(ends[t.lane], t.to)
	}
	return len(ends)
}

func linesOfRow(threads []*thread, row int) []graphLine {
	var lines []graphLine
	var isFull [maxLanes]bool
	for _, t := range threads {
		from := max(t.from, 2*row)
		to := min(t.to, 2*row+2)
		if from >= to || isFull[t.lane] {
			continue
		}
		isFull[t.lane] = to-from == 2
		heights := [...]string{"0", fmt.Sprint(nodeY), "100%"}
		lines = append(lines, graphLine{X: t.x(), Colour: t.colour, From: heights[from-2*row], To: heights[to-2*row]})
	}
	return lines
}
