package ops

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

// ShowOptions are options of [Show]. The zero value is the default.
type ShowOptions struct {
	Payloads bool // return payloads, answers and responses, which can have personal data

	// Limit is of entries: the last ones. 0 is 200, and a negative one is no limit. A limit above 1,000 also lets Show look at more
	// messages and effects of an owner, and at more of the audit log.
	Limit int
}

// A Story is what the store knows about a record, and about what belongs to it.
type Story struct {
	Items   []Item   `json:"items"`            // how things are now: the record itself, what has caused it, and what it has caused
	Entries []Entry  `json:"entries"`          // what has happened, in the order of time
	Earlier int      `json:"earlier,omitzero"` // entries before these that were left out
	Unknown []string `json:"unknown,omitzero"` // what the store can't know, in sentences

	OpenSteps []OpenStep `json:"open_steps,omitempty"` // if the record itself is a flow

	Verdict Verdict        `json:"verdict,omitzero"` // zero for a job kind or a schedule
	Flows   []FlowProgress `json:"flows,omitempty"`  // of the first three flows among the items

	// IsCut says that records can be missing from the items, and so from the verdict, because there are too many. Unknown says where.
	IsCut bool `json:"cut,omitzero"`
}

// An Entry is something that has happened, or that is due.
type Entry struct {
	At      time.Time           `json:"at"`          // the store's time
	Subject countersign.Subject `json:"subject"`     // it need not be among the story's items
	What    string              `json:"what"`        // as in "recorded"
	By      string              `json:"by,omitzero"` // an operator, a worker, or the subject that has caused it
	Detail  string              `json:"detail,omitzero"`
	Payload []byte              `json:"payload,omitempty"` // if [ShowOptions].Payloads is set

	// Stage is the part of a message's way that the entry belongs to: "request", "commit", "job", "step", "call", "effect", "receipt",
	// "acknowledgment" or "event". It is "act" for what an operator has done.
	Stage string              `json:"stage,omitzero"`
	Link  countersign.Subject `json:"link,omitzero"` // another record that the entry is about

	// Error is the text of a handler or of another system about a failure. Unlike Detail, it can quote a payload.
	Error      string `json:"error,omitzero"`
	Failed     bool   `json:"failed,omitzero"`      // something went wrong
	Planned    bool   `json:"planned,omitzero"`     // it is due at that time, and has not happened
	HasPayload bool   `json:"has_content,omitzero"` // also if Payload is left out
}

// The values of [Entry].Stage.
const (
	stageRequest        = "request"
	stageCommit         = "commit"
	stageJob            = "job"
	stageStep           = "step"
	stageCall           = "call"
	stageEffect         = "effect"
	stageReceipt        = "receipt"
	stageAcknowledgment = "acknowledgment"
	stageEvent          = "event"
	stageAct            = "act"
)

const (
	maxItems    = 100 // of a story
	maxSearches = 20  // for jobs that something has recorded
	maxFlows    = 3   // whose progress a story has

	defaultEntries = 200

	pageSize = 1_000 // of the messages or effects of an owner
	maxPages = 10
	mostActs = 500 // that are read from each end of the audit log

	// recordedWithin is how long before its answer a message can have recorded the jobs that are found. The store doesn't know when
	// its handler began.
	recordedWithin = time.Minute
)

// Show tells the story of a record: of a message of once.Do its answer and the jobs that it has recorded, with their steps, errors,
// receipts and the acts of operators; of a job or an effect also what has caused it; of a flow its steps, signals, undos, children and
// end; of an owner its messages and effects. It only reads, and says in Unknown where it has stopped looking.
// If there is no such record, the error is an [*UnknownSubjectError].
func Show(ctx context.Context, db store.Backend, subject countersign.Subject, o ShowOptions) (Story, error) {
	if err := check(ctx, db); err != nil {
		return Story{}, err
	}
	l, err := newLook(ctx, db)
	if err != nil {
		return Story{}, err
	}
	story, err := l.readStory(ctx, subject, o)
	if err != nil {
		return Story{}, err
	}
	l.finish(&story, o)
	return story, nil
}

// readStory returns a story that needs [look.finish].
func (l *look) readStory(ctx context.Context, subject countersign.Subject, o ShowOptions) (Story, error) {
	t := l.newTeller(o)
	first, err := t.tell(ctx, subject)
	if err != nil {
		return Story{}, err
	}
	subject = t.story.Items[0].Subject // as the store writes it
	if err := t.tellCauses(ctx, subject, first.cause); err != nil {
		return Story{}, err
	}
	if err := t.tellRecorded(ctx, subject, first); err != nil {
		return Story{}, err
	}
	if err := t.openJobs(ctx, &allowance{}); err != nil {
		return Story{}, err
	}
	err = t.tellActs(ctx)
	return t.story, err
}

// finish sorts and cuts the entries, and adds the verdict.
func (l *look) finish(s *Story, o ShowOptions) {
	slices.SortStableFunc(s.Entries, func(a, b Entry) int { return a.At.Compare(b.At) })
	s.Earlier = max(len(s.Entries)-o.entries(), 0)
	s.Entries = s.Entries[s.Earlier:]
	s.Flows = s.Flows[:min(len(s.Flows), maxFlows)]
	s.Verdict = l.judge(*s).worst().Verdict
}

// entries returns how many entries a story has at most.
func (o ShowOptions) entries() int {
	if o.Limit < 0 {
		return math.MaxInt
	}
	return cmp.Or(o.Limit, defaultEntries)
}

func (l *look) newTeller(o ShowOptions) *teller {
	return &teller{
		look: l, payloads: o.Payloads, isThorough: o.entries() > pageSize, mostSteps: o.entries(),
		told: map[countersign.Subject]bool{}, story: Story{Entries: []Entry{}}, mostItems: maxItems, used: &allowance{},
	}
}

// A teller collects a story. Each record is told once.
type teller struct {
	*look
	payloads   bool
	isThorough bool // the caller wants more than a page
	mostSteps  int  // in the progress of a flow
	mostItems  int

	onlyBlockers bool // leave out what the records have recorded or sent, because they don't wait for that

	story    Story
	told     map[countersign.Subject]bool
	acts     []audit.Act // that the records have themselves
	openings []opening
	used     *allowance
}

// relatives say where to look for what belongs to a record.
type relatives struct {
	cause  countersign.Subject   // what has recorded it; empty if that is not known
	others []countersign.Subject // that belong to it, too

	// It has recorded its jobs between from and until. until is zero if it was never handled.
	from, until time.Time
	commits     []time.Time // of its steps, in their order
	id          string      // the user's own, which its jobs often have too
}

func (t *teller) unknown(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(t.story.Unknown, text) {
		t.story.Unknown = append(t.story.Unknown, text)
	}
}

// cut is [teller.unknown] for a limit that leaves records out.
func (t *teller) cut(format string, args ...any) {
	t.story.IsCut = true
	t.unknown(format, args...)
}

func (t *teller) item(i Item) {
	if !t.told[i.Subject] {
		t.told[i.Subject] = true
		t.story.Items = append(t.story.Items, i)
	}
}

// add adds an entry, unless it has no time.
func (t *teller) add(e Entry) {
	e.HasPayload = e.HasPayload || len(e.Payload) > 0
	if !t.payloads {
		e.Payload = nil
	}
	if _, _, err := e.Link.Parse(); err != nil {
		e.Link = ""
	}
	if !e.At.IsZero() {
		t.story.Entries = append(t.story.Entries, e)
	}
}

// noteAct notes an act that a record has itself, so that the story has it wherever it is in the audit log.
func (t *teller) noteAct(s countersign.Subject, action Action, a occurrence.Act) {
	if a.Operator != "" {
		t.acts = append(t.acts, audit.Act{At: a.At, Operator: a.Operator, Action: string(action), Subject: s, Reason: a.Reason})
	}
}

// tellCauses tells what has recorded a record, what has recorded that, and so on.
func (t *teller) tellCauses(ctx context.Context, of, cause countersign.Subject) error {
	for cause != "" && !t.told[cause] && len(t.story.Items) < maxItems {
		next, err := t.tell(ctx, cause)
		if isGone(err) {
			t.unknown("%s was caused by %s, of which there is no record any more.", of, cause)
			return nil
		}
		if err != nil {
			return err
		}
		t.told[cause] = true // it can be escaped in another way than its item
		of = cause
		cause = next.cause
	}
	return nil
}

// tellRecorded tells what a record has caused, what that has caused, and so on.
func (t *teller) tellRecorded(ctx context.Context, subject countersign.Subject, r relatives) error {
	type open struct {
		subject countersign.Subject
		relatives
	}
	for next := []open{{subject, r}}; len(next) > 0; next = next[1:] {
		if t.onlyBlockers {
			next[0].until = time.Time{}
		}
		recorded, err := t.findRecorded(ctx, next[0].subject, next[0].relatives)
		if err != nil {
			return err
		}
		sent, err := t.findSent(ctx, next[0].relatives)
		if err != nil {
			return err
		}
		for _, s := range slices.Concat(next[0].others, recorded, sent) {
			if t.told[s] {
				continue
			}
			if len(t.story.Items) >= t.mostItems {
				t.cut("There is more than is shown here. Look at the last records to see what they have caused.")
				return nil
			}
			more, err := t.tell(ctx, s)
			if isGone(err) {
				continue
			}
			if err != nil {
				return err
			}
			next = append(next, open{s, more})
		}
	}
	return nil
}

// findRecorded returns the jobs that something has recorded. If too many others were recorded while it was handled, it also looks just
// before each of its commits.
func (t *teller) findRecorded(ctx context.Context, cause countersign.Subject, r relatives) (all []countersign.Subject, err error) {
	if r.until.IsZero() {
		return nil, nil
	}
	req := inspect.FindCaused{Cause: cause, From: r.from, ID: r.id, Limit: maxItems}
	for n, until := range append([]time.Time{r.until}, r.commits...) {
		t.used.searches++
		if t.used.searches > maxSearches || t.workLeft <= 0 {
			t.cut("The jobs that the last records have caused were not looked for. Show these records one by one.")
			break
		}
		req.Until = until
		found, err := t.findCaused(ctx, req)
		if err != nil {
			return nil, err
		}
		for _, job := range found.Jobs {
			t.places[job.ID] = job
			all = append(all, jobSubject(job.ID))
		}
		if n > 0 {
			req.From = until
			continue
		}
		if !found.IsPartial {
			break
		}
		req.ID = ""
		t.cut("Too many jobs were recorded while %s was handled to look at all of them. If you miss one that it has recorded, search for its id.", cause)
	}
	return all, nil
}

// tellActs adds what operators have done with the records of the story.
func (t *teller) tellActs(ctx context.Context) error {
	subjects := map[countersign.Subject]bool{}
	var since time.Time
	for _, e := range t.story.Entries {
		subjects[e.Subject] = true
		if since.IsZero() || e.At.Before(since) {
			since = e.At
		}
	}
	for _, i := range t.story.Items {
		if !subjects[i.Subject] || !slices.ContainsFunc(t.story.Entries, func(e Entry) bool { return e.Subject == i.Subject && !e.Planned }) {
			subjects[i.Subject] = true
			since = time.Time{} // it can be older than the entries
		}
	}
	acts, err := t.readActs(ctx, since)
	if err != nil {
		return err
	}
	acts = slices.DeleteFunc(acts, func(a audit.Act) bool { return !subjects[a.Subject] })
	for _, own := range t.acts {
		if !slices.ContainsFunc(acts, func(a audit.Act) bool {
			return a.Subject == own.Subject && a.Action == own.Action && a.At.Equal(own.At)
		}) {
			acts = append(acts, own)
		}
	}
	for _, a := range acts {
		t.add(Entry{At: a.At, Subject: a.Subject, Stage: stageAct, What: a.Action, By: a.Operator, Detail: a.Reason})
	}
	return nil
}

// readActs returns the acts since a time. The audit log has no index of subjects, so of many acts it returns the first and the last.
func (t *teller) readActs(ctx context.Context, since time.Time) ([]audit.Act, error) {
	req := audit.ListActs{Since: since, Limit: mostActs}
	if t.isThorough {
		req.Limit = audit.MaxPageLimit
	}
	page, err := t.db.ListActs(ctx, req)
	acts := page.Acts
	for t.isThorough && page.Next != "" && err == nil {
		req.After = page.Next
		page, err = t.db.ListActs(ctx, req)
		acts = append(acts, page.Acts...)
	}
	if err != nil || page.Next == "" {
		return acts, err
	}
	last, err := t.db.ListActs(ctx, audit.ListActs{Since: acts[len(acts)-1].At, Limit: mostActs, Newest: true})
	if last.Next != "" {
		t.unknown("Operators have done too much since then to look at all of it, so some of their acts can be missing. A limit above %d looks at all.", pageSize)
	}
	for _, a := range slices.Backward(last.Acts) {
		if !slices.Contains(page.Acts, a) {
			acts = append(acts, a)
		}
	}
	return acts, err
}
