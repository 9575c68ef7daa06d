package story

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/display"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// Read returns the story of one record: see ops.Show.
func Read(ctx context.Context, s record.Store, subject countersign.Subject, o model.ShowOptions) (model.Story, error) {
	v, err := record.NewView(ctx, s)
	if err != nil {
		return model.Story{}, err
	}
	c := newCollector(v)
	story, err := c.newTeller(o).readStory(ctx, subject)
	if err != nil {
		return model.Story{}, err
	}
	c.finish(&story, o)
	return story, nil
}

// The values of [model.Entry].Stage.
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

// firstTime begins the Detail of an entry about the first of several attempts, of which a later entry tells the last.
const firstTime = "for the first time"

const (
	maxItems    = 100 // of a story
	maxSearches = 20  // for jobs that something has recorded
	maxFlows    = 3   // whose progress a story has

	defaultEntries = 200

	pageSize = 1_000 // of the messages or effects of an owner
	maxPages = 10
	mostActs = 500 // that are read from each end of the audit log
)

// readStory returns a story that needs [collector.finish].
func (t *teller) readStory(ctx context.Context, subject countersign.Subject) (model.Story, error) {
	first, err := t.tell(ctx, subject)
	if err != nil {
		return model.Story{}, err
	}
	subject = t.story.Items[0].Subject // as the store writes it
	if err := t.tellCauses(ctx, subject, first.cause); err != nil {
		return model.Story{}, err
	}
	if err := t.tellRecorded(ctx, subject, first); err != nil {
		return model.Story{}, err
	}
	if t.hasSiblings {
		if err := t.tellFamilies(ctx, first); err != nil {
			return model.Story{}, err
		}
	}
	if err := t.openJobs(ctx, &allowance{}); err != nil {
		return model.Story{}, err
	}
	if err := t.AddHeldDescendants(ctx, &t.story.Items[0]); err != nil {
		return model.Story{}, err
	}
	if err := t.addErrorTexts(ctx); err != nil {
		return model.Story{}, err
	}
	if err := t.tellActs(ctx); err != nil {
		return model.Story{}, err
	}
	err = t.dropHidden(ctx)
	return t.story, err
}

// addErrorTexts gives the items of dead letters the stored texts of their errors, or says where to find them.
func (t *teller) addErrorTexts(ctx context.Context) error {
	if t.payloads {
		return t.AddErrorTexts(ctx, t.story.Items)
	}
	return t.NoteErrorTexts(ctx, t.story.Items)
}

// finish merges, orders and cuts the entries, and adds the verdict.
func (c *collector) finish(s *model.Story, o model.ShowOptions) {
	s.Entries = mergeRepeats(s.Entries)
	s.Entries = c.orderEntries(*s)
	if !display.IsEnabled(&o) {
		s.Earlier = max(len(s.Entries)-maxEntries(o), 0)
		s.Entries = s.Entries[s.Earlier:]
	}
	s.Flows = s.Flows[:min(len(s.Flows), maxFlows)]
	c.addResultForms(s.Items)
	s.Verdict = c.judge(*s).worst().Verdict
}

// maxEntries returns how many entries a story has at most.
func maxEntries(o model.ShowOptions) int {
	if o.Limit < 0 {
		return math.MaxInt
	}
	return cmp.Or(o.Limit, defaultEntries)
}

func (c *collector) newTeller(o model.ShowOptions) *teller {
	return &teller{
		collector: c, payloads: o.Payloads, isThorough: maxEntries(o) > pageSize, mostSteps: maxEntries(o),
		told: map[countersign.Subject]bool{}, causes: map[countersign.Subject]relatives{},
		story: model.Story{Entries: []model.Entry{}}, mostItems: maxItems, used: &allowance{},
		isForDisplay: display.IsEnabled(&o),
	}
}

// A teller collects a story. Each record is told once.
type teller struct {
	*collector
	payloads   bool
	isThorough bool // the caller wants more than a page
	mostSteps  int  // in the progress of a flow
	mostItems  int

	isForDisplay bool // see package display
	onlyBlockers bool // leave out what the records have recorded or sent, because they don't wait for that

	hasLostBeginning bool // a record is older than all of its entries

	isTellingCauses bool        // the record that is told has caused one that the story has already
	toldChildren    []childStep // the flows with a parent whose histories the story has

	// These are for the story of a search.
	hasSiblings bool
	onlyTenant  *string  // whose effects the story of an owner has; nil is all
	family      *family  // while siblings are told
	ownEffects  []member // of the owner, if they have a cause
	causes      map[countersign.Subject]relatives

	story    model.Story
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
	roundBegan  time.Time   // if it is a flow in a later round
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

func (t *teller) item(i model.Item) {
	if !t.told[i.Subject] {
		t.told[i.Subject] = true
		t.story.Items = append(t.story.Items, i)
	}
}

// add adds an entry, unless it has no time.
func (t *teller) add(e model.Entry) {
	e.HasPayload = e.HasPayload || len(e.Payload) > 0
	if !t.payloads {
		e.Payload = nil
		e.Meta = ""
	}
	if _, _, err := e.Link.Parse(); err != nil {
		e.Link = ""
	}
	if !e.At.IsZero() {
		t.story.Entries = append(t.story.Entries, e)
	}
}

// noteAct notes an act that a record has itself, so that the story has it wherever it is in the audit log.
func (t *teller) noteAct(s countersign.Subject, action model.Action, a occurrence.Act) {
	if a.Operator != "" {
		t.acts = append(t.acts, audit.Act{At: a.At, Operator: a.Operator, Action: string(action), Subject: s, Reason: a.Reason})
	}
}

// tellCauses tells what has recorded a record, what has recorded that, and so on.
func (t *teller) tellCauses(ctx context.Context, of, cause countersign.Subject) error {
	t.isTellingCauses = true
	defer func() { t.isTellingCauses = false }()
	for cause != "" && !t.told[cause] && len(t.story.Items) < maxItems {
		if isShown, err := t.Shows(ctx, cause); err != nil || !isShown {
			t.unknown("%s was caused by a record that this console does not show.", of)
			return err
		}
		next, err := t.tell(ctx, cause)
		if record.IsGone(err) {
			if record.KindOf(cause) != countersign.PartitionSubject { // that has a record only while it is stuck
				t.unknown("%s was caused by %s, of which there is no record any more.", of, cause)
			}
			return nil
		}
		if err != nil {
			return err
		}
		t.told[cause] = true // it can be escaped in another way than its item
		t.causes[cause] = next
		of = cause
		cause = next.cause
	}
	return nil
}

// dropHidden removes the records that the caller may not see, in whatever way the story has come to them.
func (t *teller) dropHidden(ctx context.Context) (err error) {
	s := &t.story
	if s.Items, err = t.ShownItems(ctx, s.Items); err != nil {
		return err
	}
	s.Entries, err = record.KeepShown(ctx, t.View, s.Entries, func(e model.Entry) countersign.Subject { return e.Subject })
	if err != nil {
		return err
	}
	return t.dropHiddenLinks(ctx)
}

// dropHiddenLinks removes the links to records that have no page for the caller, such as a tenant's requests.
func (t *teller) dropHiddenLinks(ctx context.Context) error {
	if !t.HasTenant() {
		return nil
	}
	var links []countersign.Subject
	for _, e := range t.story.Entries {
		if e.Link != "" {
			links = append(links, e.Link)
		}
	}
	shown, err := record.KeepShown(ctx, t.View, links, func(s countersign.Subject) countersign.Subject { return s })
	slices.Sort(shown)
	for n, e := range t.story.Entries {
		if _, isShown := slices.BinarySearch(shown, e.Link); !isShown {
			t.story.Entries[n].Link = ""
		}
	}
	return err
}

// tellRecorded tells what a record has caused, what that has caused, and so on. Outbox messages that were applied come last, so that
// they take no room from records that can decide the verdict.
func (t *teller) tellRecorded(ctx context.Context, subject countersign.Subject, r relatives) error {
	type open struct {
		subject countersign.Subject
		relatives
	}
	var applied []countersign.Subject
	for next := []open{{subject, r}}; len(next) > 0; {
		related, more, err := t.findRelated(ctx, next[0].subject, next[0].relatives)
		if err != nil {
			return err
		}
		next = next[1:]
		applied = append(applied, more...)
		for len(related) > 0 || (len(next) == 0 && len(applied) > 0) {
			if len(related) == 0 {
				related, applied = applied, nil
			}
			s := related[0]
			related = related[1:]
			if t.told[s] {
				continue
			}
			if len(t.story.Items) >= t.mostItems {
				t.cut("There is more than is shown here. Look at the last records to see what they have caused.")
				return nil
			}
			its, err := t.tell(ctx, s)
			if record.IsGone(err) {
				continue
			}
			if err != nil {
				return err
			}
			next = append(next, open{s, its})
		}
	}
	return nil
}

// findRelated returns the records that belong to one, and apart from these its outbox messages that were applied.
func (t *teller) findRelated(ctx context.Context, s countersign.Subject, r relatives) (related, applied []countersign.Subject, err error) {
	if t.onlyBlockers {
		r.until = time.Time{}
	} else {
		t.factsOf(s).isSearched = true
	}
	rows, err := t.findNewJobs(ctx, s, r)
	if err != nil {
		return nil, nil, err
	}
	recorded, err := t.findRecorded(ctx, s, r)
	if err != nil {
		return nil, nil, err
	}
	sent, err := t.findSent(ctx, s, r)
	if err != nil {
		return nil, nil, err
	}
	if recorded, sent, err = t.keepFamily(ctx, recorded, sent); err != nil {
		return nil, nil, err
	}
	recorded = append(recorded, rows...)
	open, applied := t.splitSent(sent)
	// The first message is the parked one, if there is any. A crowd of jobs must not keep it out.
	if len(open) > 0 && len(t.story.Items)+len(r.others)+len(recorded) >= t.mostItems {
		return slices.Concat(r.others, open[:1], recorded), nil, nil
	}
	return slices.Concat(r.others, recorded, open), applied, nil
}

// findRecorded returns the jobs that something has recorded. If too many others were recorded while it was handled, it also looks just
// before each of its commits.
func (t *teller) findRecorded(ctx context.Context, cause countersign.Subject, r relatives) (all []countersign.Subject, err error) {
	if r.until.IsZero() {
		return nil, nil
	}
	req := inspect.FindCaused{Cause: cause, From: r.from, ID: r.id, Limit: t.mostFound()}
	hasRounds := !r.roundBegan.IsZero() && t.family == nil
	if hasRounds {
		req.Limit = math.MaxInt // the search returns the oldest first, and bounds its own work
	}
	var places []occurrence.ReadOccurrence
	for n, until := range append([]time.Time{r.until}, r.commits...) {
		t.used.searches++
		if t.used.searches > maxSearches || t.WorkLeft <= 0 {
			t.cut("The jobs that the last records have caused were not looked for. Show these records one by one.")
			break
		}
		req.Until = until
		found, err := t.FindCaused(ctx, req)
		if err != nil {
			return nil, err
		}
		places = append(places, found.Jobs...)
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
	if hasRounds {
		if places, err = t.chooseRecorded(ctx, cause, places, r.roundBegan); err != nil {
			return nil, err
		}
	}
	for _, job := range places {
		t.NotePlace(job)
		all = append(all, record.JobSubject(job.ID))
	}
	return all, nil
}

// isOfOwner reports whether an entry is about an owner or one of its outbox messages. A story reaches these in several
// ways: from the owner, from the cause of each message, and from a message that waits behind them.
func isOfOwner(e model.Entry) bool {
	kind := record.KindOf(e.Subject)
	return e.Stage != stageAct && (kind == countersign.OwnerSubject || kind == countersign.EffectSubject)
}

// mergeRepeats keeps one entry for each fact about an owner or an outbox message, with all that its copies know.
func mergeRepeats(entries []model.Entry) []model.Entry {
	type fact struct {
		subject          countersign.Subject
		what, detail, by string
	}
	indexOf := map[fact]int{}
	merged := make([]model.Entry, 0, len(entries))
	for _, e := range entries {
		if !isOfOwner(e) {
			merged = append(merged, e)
			continue
		}
		key := fact{subject: e.Subject, what: e.What}
		if record.KindOf(e.Subject) == countersign.OwnerSubject { // it has many commits and events
			key.detail = e.Detail
			key.by = e.By
		}
		at, isRepeat := indexOf[key]
		switch {
		case !isRepeat:
			indexOf[key] = len(merged)
			merged = append(merged, e)
		case e.HasPayload: // a list of outbox messages has no payloads
			merged[at].HasPayload = true
			merged[at].Payload = e.Payload
		}
	}
	return merged
}
