package console

import (
	"cmp"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
)

// A tone is the colour of something, and a class in the style sheet.
type tone string

const (
	neutral tone = "neutral"
	good    tone = "good"
	busy    tone = "busy"
	warning tone = "warning"
	bad     tone = "bad"
)

// A state is a badge.
type state struct {
	Label string
	Tone  tone
}

// The states of lists that divide the claimed jobs. stateAbandoned is also shown as the state of a job whose lease has ended.
const (
	stateRunning   = "running"
	stateAbandoned = "abandoned"
)

// stateFailing is the state of messages and schedules that fail.
const stateFailing = "failing"

// stateFailed is the state of flows that have ended with an error.
const stateFailed = "failed"

// The states of deliveries that have a dead letter, before and after an operator has requested its replay.
const (
	stateDeadLetter = "dead_letter"
	stateReplaying  = "replaying"
)

// The states of lists that have only flows. Pages also show them as the states of these flows.
const (
	stateDeadlocked = "deadlocked"
	stateUnread     = "unread"
	stateWarned     = "warned"
)

var states = map[string]state{
	stateAbandoned:           {"Worker lost", warning},
	"claimed":                {"Running", busy},
	stateRunning:             {Tone: busy},
	"open":                   {Label: "Not closed"}, // the tab of owners: see badgeOf
	"reserved":               {Tone: busy},
	"pending_effect":         {Tone: busy},
	"catching_up":            {Tone: busy},
	"completed":              {Tone: good},
	"answered":               {Tone: good},
	"acknowledged":           {Tone: good},
	"acknowledgment_pending": {Tone: good},
	"applied":                {Tone: good},
	"rejected":               {Tone: warning},
	"up_to_date":             {Tone: good},
	"active":                 {Tone: good},
	"paused":                 {Tone: warning},
	"refused":                {Tone: warning},
	stateDeadLetter:          {Tone: warning},
	stateReplaying:           {Tone: busy},
	"handled":                {Tone: good},
	"effect_confirmed":       {Tone: warning},
	"terminal_failure":       {"Given up", warning},
	"effect_indeterminate":   {"In doubt", bad},
	"quarantined":            {Tone: bad},
	stateFailed:              {Tone: warning},
	"parked":                 {Tone: bad},
	stateFailing:             {Tone: bad},
	stateDeadlocked:          {Tone: bad},
	stateUnread:              {"Unread signals", warning},
	stateWarned:              {"Warning", warning},

	string(jobwait.Retrying):    {Tone: warning},
	string(jobwait.Signal):      {Label: "Waiting for a signal"},
	string(jobwait.Children):    {Label: "Waiting for children"},
	string(jobwait.InDoubt):     {"In doubt", bad},
	string(jobwait.Held):        {Tone: bad},
	string(jobwait.RateLimited): {Label: "Rate-limited"},
	string(jobwait.Ordered):     {Label: "Behind an order key"},
}

func stateOf(name string) state {
	known := states[name]
	return state{Label: cmp.Or(known.Label, sentence(name)), Tone: cmp.Or(known.Tone, neutral)}
}

// badgeOf returns the state that pages show for an item. It is more exact than Item.State.
func badgeOf(item ops.Item) string {
	switch {
	case item.State == "open": // an owner gets no badge, which would be read as the state of the order
		return ""
	case item.IsAbandoned:
		return stateAbandoned
	case item.IsDeadlocked:
		return stateDeadlocked
	case item.State == "refused" && slices.Contains(item.Actions, ops.Replay):
		return stateDeadLetter
	case item.State == string(jobwait.Held), item.Wait == string(jobwait.InDoubt), item.Wait == string(jobwait.Retrying): // worse than the next two
	case item.Unread > 0:
		return stateUnread
	case item.Warning != "":
		return stateWarned
	case item.State == "pending" && item.Error != "": // an outbox message
		return string(jobwait.Retrying)
	}
	return cmp.Or(item.Wait, item.State)
}

// A record is an item as pages show it.
type record struct {
	Subject countersign.Subject
	Kind    string // also the name of its icon
	Label   string // what its user calls it
	Aside   string
	Tenant  string // empty for the default
	URL     string // of its story; empty if it has none

	Sender          *record // the cause of an outbox message
	IsOriginUnknown bool

	Limit        *record // the named limit that a job waits for
	LimitedUntil time.Time

	State      string // see [badgeOf]
	Since      time.Time
	Due        time.Time
	Attempts   string // in words; empty if there were none
	IsFlow     bool
	Payload    string // its start
	Error      string
	Note       string
	HasOldStep bool // its note has a warning, which no page may leave out
	WaitsFor   string
	Buttons    []button // none if the operator may not act
	Pick       string   // the value of its check box; empty if it has none
}

// attemptsInWords returns "" for none.
func attemptsInWords(n int, noun string, mayBeMore bool) string {
	switch {
	case n == 0:
		return ""
	case mayBeMore:
		return "at least " + count(n, noun, noun+"s")
	}
	return count(n, noun, noun+"s")
}

// KindName returns what operators call such a record.
func (r record) KindName() string {
	if inspect.IsNewJob(r.Subject) {
		return "new job"
	}
	if r.isDeadLetter() {
		return "message"
	}
	return kindName(r.Kind)
}

func (r record) isDeadLetter() bool { return slices.Contains(deadLetterList.states, r.State) }

// list returns the list of the menu that has the record.
func (r record) list() listKind {
	switch {
	case r.IsFlow:
		return flowList
	case r.isDeadLetter():
		return deadLetterList
	}
	return listKindOf(r.Kind)
}

// SinceLabel says what has happened at the time Since, unless the state tells that.
func (r record) SinceLabel() string {
	if r.State == "claimed" || r.State == stateAbandoned {
		return "began"
	}
	return ""
}

// DueLabel says what happens at the time Due.
func (r record) DueLabel() string {
	switch r.State {
	case "claimed":
		return "lease ends"
	case stateAbandoned:
		return "lease ended"
	case string(jobwait.Retrying):
		return "next attempt"
	case string(jobwait.Sleeping):
		return "wakes"
	}
	return "due"
}

// A button leads to a page. Only that page's form changes something.
type button struct {
	Label, URL string
	IsPrimary  bool
}

// recordOf returns what a subject alone says about a record.
func recordOf(s countersign.Subject) record {
	if address, isLimit := inspect.ParseLimitSubject(s); isLimit {
		return record{Subject: s, Kind: "other", Label: address.Label(), URL: namedLimitLink(s)}
	}
	kind, names, err := s.Parse()
	if err != nil {
		return record{Subject: s, Kind: "other", Label: string(s)}
	}
	r := record{Subject: s, Kind: kind, Label: names[len(names)-1], URL: storyLink(s)}
	switch kind {
	case countersign.JobSubject:
		r.Label = jobLabel(names[0])
	case countersign.MessageSubject:
		r.Label = names[0] + " " + names[1]
	case countersign.OwnerSubject:
		r.Label = ownerLabel(names[0])
	case countersign.EffectSubject:
		r.Label = ownerLabel(names[0]) + " " + names[1]
	case countersign.DeliverySubject:
		if job, name, isCall := jobstep.ParseCallKey(names[0]); isCall {
			r.Label = "call " + inspect.StepLabel(name)
			r.Aside = "of " + jobLabel(job)
		}
		if inspect.IsNewJob(s) {
			r.Label = "row of new_jobs"
		}
	case countersign.TriggerSubject:
		r.Label = inspect.Label(names[2])
	case countersign.PartitionSubject:
		r.Label = names[3] + " " + names[4]
	}
	return r
}

func jobLabel(id string) string { return "job " + shorten(id, 12) }

// ownerLabel returns the key of messages in place of the owner that is reserved for them.
func ownerLabel(owner string) string { return cmp.Or(relay.Publication{Owner: owner}.Key(), "message") }

func (r *request) record(item ops.Item) record {
	rec := recordOf(item.Subject)
	switch {
	case rec.Kind == countersign.JobSubject:
		rec.Label = cmp.Or(item.Title, rec.Label)
	case item.CallerTitle != "":
		rec.Aside = "of " + item.CallerTitle
	default:
		rec.Aside = cmp.Or(rec.Aside, item.Title)
	}
	if rec.Kind == countersign.TriggerSubject { // the title of flows begins with their name
		rec.Aside = strings.TrimPrefix(rec.Aside, rec.Label+": ")
	}
	if item.Tenant != countersign.DefaultScope().Namespace {
		rec.Tenant = item.Tenant
	}
	if rec.Kind == countersign.EffectSubject && item.Cause != "" {
		rec.Sender = new(recordOf(item.Cause))
		if r.store.hasTenant() { // it can be a request or a shared job, which has no page here
			rec.Sender.URL = ""
		}
	}
	rec.IsOriginUnknown = item.IsOriginUnknown
	rec.State = badgeOf(item)
	rec.Since = item.Since
	rec.Due = item.Due
	rec.Attempts = attemptsInWords(item.Attempts, "attempt", item.MoreAttempts)
	rec.IsFlow = rec.Kind == countersign.JobSubject && item.Flow != ""
	rec.Payload = item.PayloadStart
	rec.Error = item.Error
	rec.Note = item.Note
	rec.HasOldStep = item.OldStep.Name != ""
	rec.WaitsFor = item.WaitsFor
	if item.Limit != "" {
		rec.Limit = new(recordOf(item.Limit))
		rec.LimitedUntil = item.LimitedUntil
	}
	for _, action := range item.Actions {
		if v, offered := verbFor(rec.Kind, action); offered && r.operator.MayAct {
			rec.Buttons = append(rec.Buttons, button{Label: v.Label, URL: actionLink(item.Subject, action), IsPrimary: isRemedy(item, action, v)})
		}
	}
	if rec.Kind == countersign.TriggerSubject && r.operator.MayChangeLimits {
		rec.Buttons = append(rec.Buttons, button{Label: "Change limits", URL: link("page", "limits", "subject", string(item.Subject))})
	}
	return rec
}

// isRemedy reports whether an action is the one to try first for a record.
func isRemedy(item ops.Item, action ops.Action, v verb) bool {
	switch {
	case item.OldStep.Name != "":
		return action == ops.GiveOutcome
	case item.IsDeadlocked:
		return action == ops.Undo
	}
	return v.isRemedy
}

// rows returns the records of a table.
func (r *request) rows(items []ops.Item) []record {
	records := make([]record, len(items))
	for i, item := range items {
		records[i] = r.record(item)
		// Only a flow's own story offers this, so that it is not hit in place of its neighbour.
		records[i].Buttons = slices.DeleteFunc(records[i].Buttons, func(b button) bool { return b.URL == actionLink(item.Subject, ops.Abort) })
	}
	return records
}

// A phrase is a part of a note: text, or the name of a record.
type phrase struct{ Text, URL string }

var subjectPattern = regexp.MustCompile(`\b[a-z]+/\S*[^\s.,:]`)

// phrasesOf turns the subjects in a note into links.
func phrasesOf(note string) []phrase {
	var phrases []phrase
	start := 0
	for _, at := range subjectPattern.FindAllStringIndex(note, -1) {
		if named := recordOf(countersign.Subject(note[at[0]:at[1]])); named.URL != "" {
			phrases = append(phrases, phrase{Text: note[start:at[0]]}, phrase{Text: named.Label, URL: named.URL})
			start = at[1]
		}
	}
	return append(phrases, phrase{Text: note[start:]})
}

// A recordTable is some records as a table shows them: what their notes have in common stands once, above the rows.
type recordTable struct {
	Advice []stateAdvice
	Rows   []record // their notes have only what Advice lacks
}

// A stateAdvice has the sentences that hold for each record of one kind in one state.
type stateAdvice struct {
	rowGroup
	Text string
}

// A rowGroup names the records that can share advice. A held flow needs other advice than a held job, for example.
type rowGroup struct{ State, Noun string }

func groupOf(r record) rowGroup {
	if r.IsFlow {
		return rowGroup{r.State, "flow"}
	}
	return rowGroup{r.State, r.KindName()}
}

// tableOf moves each sentence that all records of a group have from their notes to the advice. A record that is alone
// in its group keeps its note, which can be about nothing else than that record.
func tableOf(records []record) recordTable {
	table := recordTable{Rows: slices.Clone(records)}
	var groups []rowGroup // in the order of their first rows
	rowsOf := map[rowGroup][]*record{}
	for n, r := range table.Rows {
		group := groupOf(r)
		if rowsOf[group] == nil {
			groups = append(groups, group)
		}
		rowsOf[group] = append(rowsOf[group], &table.Rows[n])
	}
	for _, group := range groups {
		rows := rowsOf[group]
		shared := sharedSentences(rows)
		if len(rows) == 1 || len(shared) == 0 {
			continue
		}
		table.Advice = append(table.Advice, stateAdvice{group, strings.Join(shared, " ")})
		for _, row := range rows {
			own := slices.DeleteFunc(sentencesOf(row.Note), func(s string) bool { return slices.Contains(shared, s) })
			row.Note = strings.Join(own, " ")
		}
	}
	return table
}

// sharedSentences returns the sentences that the notes of all rows have.
func sharedSentences(rows []*record) []string {
	shared := sentencesOf(rows[0].Note)
	for _, row := range rows[1:] {
		own := sentencesOf(row.Note)
		shared = slices.DeleteFunc(shared, func(s string) bool { return !slices.Contains(own, s) })
	}
	return shared
}

// sentencePattern matches a sentence, and the space after it. A full stop in a quoted name doesn't end it.
var sentencePattern = regexp.MustCompile(`(?s)(?:"(?:[^"\\]|\\.)*"|.)+?(?:\. |$)`)

func sentencesOf(note string) []string {
	sentences := sentencePattern.FindAllString(note, -1)
	for n, s := range sentences {
		sentences[n] = strings.TrimSuffix(s, " ")
	}
	return sentences
}
