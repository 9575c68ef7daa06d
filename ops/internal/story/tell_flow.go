package story

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// A history can have 10,000 entries, and each child has one of its own. These limits keep the flow itself in view.
const (
	mostEntriesOfRelative = 40 // steps, and signals, of a flow that is not the story's own record
	mostChildren          = 20 // that become items. The entries link to all
	mostCalls             = 10 // that are told besides those in doubt
)

// maxSiblings is how many children a page reads of a flow that has only caused the page's record.
const maxSiblings = 250

// A childStep is the id of a parent's job, and the key of its step that has started a child.
type childStep struct{ parent, step string }

// stepWords are the values of [model.Entry].What for the kinds of steps.
var stepWords = map[flowstore.Kind]string{
	flowstore.KindTx: "tx", flowstore.KindStep: "step", flowstore.KindCall: "call", flowstore.KindSleep: "sleep",
	flowstore.KindAwait: "await", flowstore.KindSince: "since", flowstore.KindChild: "child", flowstore.KindWait: "wait",
	flowstore.KindFirst: "first",
}

// addFlow adds a flow's item, its history, and the items of some children.
func (t *teller) addFlow(ctx context.Context, o occurrence.Occurrence, i model.Item, r *relatives) error {
	h, err := newHistory(o, t.Now)
	if err != nil {
		t.unknown("The history of %s is damaged, and is not shown. Run countersign verify.", i.Subject)
	}
	if parent, step, isChild := jobstep.ParseChildID(o.IdempotencyID); isChild {
		t.toldChildren = append(t.toldChildren, childStep{parent, step})
	}
	steps, signals := h.Steps, h.Signals
	mostSteps := min(t.mostSteps, mostEntriesOfRelative)
	isOwn := len(t.story.Items) == 0
	if isOwn {
		t.story.OpenSteps = h.openSteps()
		t.story.AwaitedSignals = h.currentStep().AwaitedSignals()
		mostSteps = t.mostSteps
	} else if max(len(steps), len(signals)) > mostEntriesOfRelative {
		t.cut("Only the last steps and signals of %s are shown here. Its own timeline has all.", i.Subject)
		steps = lastOf(steps, mostEntriesOfRelative)
		signals = lastOf(signals, mostEntriesOfRelative)
	}
	ended := h.chooseEnded(isOwn && t.isThorough)
	earlierChildren, hasAllChildren := h.childrenOfEnded(ended)
	if !hasAllChildren {
		t.cut("Of the children that %s has started in earlier rounds, only the last and the unfinished ones were looked at. A limit above %d looks at all.", i.Subject, pageSize)
	}
	withChildren := slices.Concat(steps, earlierChildren)
	toldSteps := steps
	if t.isForDisplay && len(t.story.Flows) < maxFlows { // any step can have the problem that the page must show
		if t.isTellingCauses && t.mostSteps <= defaultEntries {
			t.leaveOutSiblings(h)
		}
		toldSteps = slices.DeleteFunc(slices.Clone(h.Steps), h.isLeftOut)
		mostSteps = math.MaxInt
		h.hasExactStates = true
	}
	if err := t.readChildren(ctx, h, slices.Concat(toldSteps, earlierChildren)); err != nil {
		return err
	}
	for _, s := range ended.previous {
		t.add(h.entryOf(s))
	}
	t.add(h.beginningOfRound())
	t.addSignals(h, signals)
	t.addStepsOfFlow(h, toldSteps)
	if err := t.addFailures(ctx, o, i); err != nil {
		return err
	}
	t.addEndOfFlow(h, i)
	h.correctItem(&i)
	t.noteHistory(h)
	if err := t.addCallsOfFlow(ctx, slices.Concat(ended.previous, steps), &i, r); err != nil {
		return err
	}
	r.commits = slices.Concat(lastOf(commitsOf(ended.previous), mostCommitsOfPrevious), commitsOf(steps))
	if h.Round.IsLater() {
		r.roundBegan = h.Round.BeganAt
	}
	t.item(i)
	if len(h.Steps)+len(h.Signals) > 0 || h.Round.IsLater() || h.Status != nil {
		t.story.Flows = append(t.story.Flows, h.progress(mostSteps, ended, t.payloads))
	}
	t.addChildren(h, withChildren)
	return nil
}

// leaveOutSiblings keeps the story from reading the children of a flow that has only caused the story's record. It
// spares the last children, and those that the story has already, which lead to that record.
func (t *teller) leaveOutSiblings(h *history) {
	h.leftOutChildren = map[string]bool{}
	later := 0
	for _, s := range slices.Backward(h.Steps) {
		if s.Child == nil || flowstore.IsUndo(s.Name) {
			continue
		}
		if later >= maxSiblings && !slices.Contains(t.toldChildren, childStep{h.job.ID, s.Key()}) {
			h.leftOutChildren[s.Name] = true
		}
		later++
	}
}

// commitsOf returns when those of the steps have committed that are transactions.
func commitsOf(steps []flowstore.Step) (commits []time.Time) {
	for _, s := range steps {
		if s.Kind == flowstore.KindTx && s.HasSucceeded() {
			commits = append(commits, s.At)
		}
	}
	return commits
}

// readChildren reads the jobs of the children that some steps have started, without their histories.
func (t *teller) readChildren(ctx context.Context, h *history, steps []flowstore.Step) error {
	var places []occurrence.ReadOccurrence
	for _, s := range steps {
		if s.Child != nil {
			places = append(places, h.childOf(s))
		}
	}
	for some := range slices.Chunk(places, record.MostOfOneRead) {
		jobs, err := t.Reader.FindJobsAt(ctx, some)
		if err != nil {
			return err
		}
		if err := t.ReadWaits(ctx, jobs); err != nil {
			return err
		}
		items, err := t.JobItems(ctx, jobs)
		if err != nil {
			return err
		}
		for n, child := range jobs {
			_, step, _ := jobstep.ParseChildID(child.IdempotencyID)
			h.children[step] = child
			h.childItems[step] = items[n]
		}
	}
	return nil
}

// addChildren adds the items of the children that matter most, and keeps the story from telling the history of any.
func (t *teller) addChildren(h *history, steps []flowstore.Step) {
	lastWait := 0
	hasWon := map[string]bool{}
	for _, s := range h.Steps {
		hasWon[winnerOf(s).Child] = true
		if s.Kind == flowstore.KindWait && s.Outcome != nil {
			lastWait = max(lastWait, s.Position)
		}
	}
	var items []model.Item
	parent := t.factsOf(record.JobSubject(h.job.ID))
	mayStillDecide := !record.HasEnded(h.job) // what a child's failure means
	for _, s := range steps {
		if child, isKnown := h.childItems[s.Key()]; isKnown {
			t.factsOf(child.Subject).isAwaited = mayStillDecide || h.hasRoundEnded(s) || s.Position < lastWait || hasWon[s.Name]
			items = append(items, child)
		} else if s.Child != nil {
			parent.hasGoneChildren = true
		}
	}
	j := t.judge(model.Story{Items: items})
	rank := func(i model.Item) urgency {
		if i.Wait == string(jobwait.Children) || i.Wait == string(jobwait.Ordered) { // what it waits for can be stuck
			return hasFailed
		}
		found, _ := j.judgeJob(i)
		return found
	}
	slices.SortStableFunc(items, func(a, b model.Item) int { return cmp.Compare(rank(b), rank(a)) })
	shown := min(len(items), mostChildren, max(t.mostItems-len(t.story.Items), 0))
	for _, i := range items[:shown] {
		if !t.told[i.Subject] {
			t.openings = append(t.openings, opening{job: i.Subject})
		}
		t.item(i)
	}
	parent.omittedChildren = items[shown:]
	if shown < len(items) {
		t.cut("Only %d children of %s are among the records, the held ones first. Its steps lead to the others.", shown, record.JobSubject(h.job.ID))
	}
	for _, s := range h.AllSteps() {
		if s.Child != nil {
			t.told[record.JobSubject(h.childOf(s).ID)] = true
		}
	}
}

// addCallsOfFlow adds the last calls to the relatives, and notes those that are in doubt.
func (t *teller) addCallsOfFlow(ctx context.Context, steps []flowstore.Step, i *model.Item, r *relatives) error {
	calls := slices.DeleteFunc(slices.Clone(steps), func(s flowstore.Step) bool { return s.Call.Record == "" })
	for n, s := range calls {
		subject := record.DeliverySubject(s.Call.Record)
		isOpen := s.Call.State == jobstep.Open
		if isOpen || n >= len(calls)-mostCalls {
			r.others = append(r.others, subject)
		}
		if !isOpen {
			continue
		}
		call, err := t.DB.GetEvidence(ctx, s.Call.Record)
		if err != nil {
			return err
		}
		if record.IsInDoubt(call) {
			t.noteMissingError(s.Call)
			t.noteResultForm(call, s.Call.Form)
			if i.Wait != string(jobwait.InDoubt) { // else its note says so
				record.AddNote(i, wording.JobInDoubt)
			}
			record.AddNote(i, fmt.Sprintf("Resolve %s.", subject))
		}
	}
	return nil
}

// addStepsOfFlow adds the steps, then why the flow is undone, and then the undos. Entries with the same time keep that order.
func (t *teller) addStepsOfFlow(h *history, steps []flowstore.Step) {
	undos := slices.IndexFunc(steps, func(s flowstore.Step) bool { return s.Position == 0 })
	if undos < 0 {
		undos = len(steps)
	}
	if slices.ContainsFunc(steps, hasUnknownAttempts) {
		t.unknown(unknownAttempts)
	}
	for _, s := range steps[:undos] {
		t.add(h.entryOf(s))
	}
	t.add(h.causeOfUndoing())
	for _, s := range steps[undos:] {
		t.add(h.entryOf(s))
	}
}

func hasUnknownAttempts(s flowstore.Step) bool {
	_, isExact := s.AllAttempts()
	return !isExact
}

// entryOf returns the entry of a step or an undo. It has the time of the step's last change, but that of a child has its start.
func (h *history) entryOf(s flowstore.Step) model.Entry {
	e := model.Entry{At: s.At, Subject: record.JobSubject(h.job.ID), Stage: stageStep, What: cmp.Or(stepWords[s.Kind], stageStep), Error: s.LastError}
	if flowstore.IsUndo(s.Name) {
		e.What = "undo_" + e.What
	}
	facts := []string{h.stateOf(s)}
	if failed, isExact := s.AllAttempts(); failed > 0 {
		facts = append(facts, wording.PluralOrMore(failed, "failed attempt", !isExact))
	}
	if s.IsClosing {
		facts = append(facts, h.closingOf(s))
	}
	if s.IsIrreversible {
		facts = append(facts, "irreversible")
	}
	name := h.nameOf(s)
	if h.hasRoundEnded(s) {
		name = fmt.Sprintf("%s (round %d)", name, s.Round)
	}
	setStepDetail(&e, name, strings.Join(facts, ", "))
	if s.Call.Record != "" {
		e.Stage = stageCall
		e.Link = record.DeliverySubject(s.Call.Record)
	}
	if s.Call.State == jobstep.Open { // LastError is that of an earlier attempt
		e.Error = s.Call.Error
	}
	if s.Child != nil {
		e.Link = record.JobSubject(h.childOf(s).ID)
		e.At = cmp.Or(h.children[s.Key()].RecordedAt, s.At)
		e.Failed = s.Child.IsLost && s.Outcome == nil
	}
	if winner := h.children[flowstore.StepKey(s.Round, winnerOf(s).Child)]; winner.ID != "" {
		e.Link = record.JobSubject(winner.ID)
	}
	if outcome := s.Outcome; outcome != nil && !hasTimedOut(s) {
		e.By = outcome.Operator
		e.Payload = outcome.Result
		e.Error = errorOf(*outcome)
	}
	e.Failed = e.Failed || e.Error != ""
	return e
}

func errorOf(o flowstore.Outcome) string {
	if o.Failure == nil {
		return ""
	}
	return o.Failure.Text
}

func (t *teller) addSignals(h *history, signals []flowstore.Signal) {
	for n, described := range h.describeSignals(signals) {
		s := signals[n]
		state := "not taken"
		switch {
		case described.TakenBy != "":
			state = fmt.Sprintf("taken by step %q", described.TakenBy)
		case described.DismissedBy != "":
			state = "unread, and dismissed"
		case described.IsUnread:
			state = "unread"
		}
		if described.IsOverlooked {
			state += ", and overlooked for a whole round"
		}
		detail := fmt.Sprintf("%s, number %d, %s", s.Name, s.Position, state)
		t.add(model.Entry{At: s.At, Subject: record.JobSubject(h.job.ID), Stage: stageRequest, What: "signal", Detail: detail, Payload: s.Value})
	}
}

// addEndOfFlow adds how a flow has ended, or what comes next.
func (t *teller) addEndOfFlow(h *history, i model.Item) {
	o := h.job
	e := model.Entry{At: o.EndedAt, Subject: i.Subject, Stage: stageJob, What: i.State}
	switch {
	case o.State == occurrence.InProgress:
		t.addClaim(o, "")
		e.At = o.LeaseUntil
		e.What = "lease_ends"
		e.By = o.Worker
		e.Planned = true
	case o.State == occurrence.Waiting:
		e.At = i.Due // zero, and so left out, for a wait without a timeout
		e.What = "due"
		e.Planned = true
	case h.End != nil:
		e.Payload = h.End.Result
		e.Error = errorOf(h.End.Outcome)
		e.Failed = h.End.State == flowstore.Failed
	case len(o.Payload) > 0: // else it was pruned, and may have been undone
		t.noteAct(i.Subject, model.Cancel, o.CancelledBy)
	}
	t.add(e)
}

// causeOfUndoing returns the entry for the cancellation or the failure, or the zero value. Their times are not stored, so it has that of
// the first undo.
func (h *history) causeOfUndoing() model.Entry {
	e := model.Entry{Subject: record.JobSubject(h.job.ID), Stage: stageJob, What: "undoing"}
	switch {
	case h.isOvertaken():
		e.What = "overtaken"
		e.By = h.Overtaken.Operator
		e.Detail = "it was cancelled by this time, but an irreversible step has succeeded"
		if e.By == "" {
			e.Error = h.Overtaken.Reason
		}
	case h.Cancel != nil:
		e.By = h.Cancel.Operator
		e.Detail = "it was cancelled by this time"
		if e.By == "" { // an operator's reason is in the act
			e.Error = h.Cancel.Reason // the application's text can quote a payload
		}
	case h.Undoing != nil:
		e.Detail = "it has failed by this time"
		e.Error = errorOf(h.Undoing.Outcome)
		e.Failed = true
	default:
		return model.Entry{}
	}
	e.At = cmp.Or(h.job.EndedAt, h.now)
	if first := slices.IndexFunc(h.Steps, func(s flowstore.Step) bool { return s.Position == 0 }); first >= 0 {
		e.At = h.entryOf(h.Steps[first]).At
	}
	return e
}
