package record

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// The states of flows whose jobs are completed.
const (
	StateFailed = "failed"
	StateEnded  = "ended" // it was pruned or erased, and can have failed
)

// ShortIDDigits is how much of its parent's id the title of a child has.
const ShortIDDigits = 12

// MostGenerations is how many generations of flows a title names.
const MostGenerations = 4

// TitleOf returns what operators call a job. The id of a child is long, and its user has not chosen it.
func TitleOf(o occurrence.Occurrence) string {
	parent, step, isChild := jobstep.ParseChildID(o.IdempotencyID)
	if isChild && jobstep.IsFlow(o.Trigger) {
		return fmt.Sprintf("%s %s of %s", inspect.Label(o.Trigger), inspect.StepLabel(step), JobSubject(parent[:ShortIDDigits]))
	}
	return inspect.Label(o.Trigger) + " " + o.IdempotencyID
}

// NameParents puts the title of its parent into that of each child among the items of a list, in place of the parent's
// short subject. Operators know the order number, and not that hash. It reads once for each generation.
func (v *View) NameParents(ctx context.Context, items []model.Item) error {
	children := map[occurrence.ReadOccurrence][]*model.Item{} // by the ancestor that their titles end with
	for n, i := range items {
		if id, _, isChild := jobstep.ParseChildID(i.OwnID); isChild && i.Flow != "" {
			own := v.PlaceOf(strings.TrimPrefix(string(i.Subject), countersign.JobSubject+"/"))
			parent := occurrence.ReadOccurrence{Scope: own.Scope, ID: id} // a child is in the queue of its parent
			children[parent] = append(children[parent], &items[n])
		}
	}
	for generation := 0; generation < MostGenerations && len(children) > 0; generation++ {
		parents, err := v.Reader.FindJobsAt(ctx, slices.Collect(maps.Keys(children)))
		if err != nil {
			return err
		}
		next := map[occurrence.ReadOccurrence][]*model.Item{}
		for _, parent := range parents {
			own := children[occurrence.ReadOccurrence{Scope: parent.Scope, ID: parent.ID}]
			for _, child := range own {
				child.Title = strings.TrimSuffix(child.Title, string(JobSubject(parent.ID[:ShortIDDigits]))) + TitleOf(parent)
			}
			if id, _, isChild := jobstep.ParseChildID(parent.IdempotencyID); isChild {
				grandparent := occurrence.ReadOccurrence{Scope: parent.Scope, ID: id}
				next[grandparent] = append(next[grandparent], own...)
			}
		}
		children = next
	}
	return nil
}

// describeFlow changes the item of a job into that of a flow. It needs no history. A story adds what only that knows.
func describeFlow(i *model.Item, o occurrence.Occurrence, now time.Time) {
	i.Flow, _ = jobstep.FlowName(o.Trigger)
	i.WaitsFor = o.WaitsFor
	i.Attempts = 0 // each step has its own
	i.MoreAttempts = false
	if o.State == occurrence.Completed {
		describeEnd(i, o)
	}
	if HasEnded(o) {
		return
	}
	if inspect.IsEndless(i.Due, now) {
		i.Due = time.Time{}
	}
	RemoveAction(i, model.Cancel)
	if i.State == StateHeld {
		i.Actions = []model.Action{model.Retry, model.GiveOutcome}
		i.Note = "Nothing is undone or lost while it is held. Its error says what helps."
		// Replays give a held flow new epochs, and change nothing. The stack of a panic can differ between them.
		reason, _, _ := strings.Cut(o.LastError, "\n")
		i.Seen = Mark(StateHeld, strconv.FormatInt(o.HeldSince.UnixMicro(), 10)+reason)
	}
	i.Actions = append(i.Actions, model.Undo, model.Abort)
}

// describeEnd tells how a flow has ended whose job is completed.
func describeEnd(i *model.Item, o occurrence.Occurrence) {
	switch o.LastError {
	case "":
	case inspect.UnknownEnd:
		i.State = StateEnded
		i.Note = "It was pruned or erased, so " + inspect.UnknownEnd + "."
	default:
		i.State = StateFailed
		i.Error = o.LastError
	}
}

// RemoveAction takes an action from those that the item offers.
func RemoveAction(i *model.Item, a model.Action) {
	i.Actions = slices.DeleteFunc(i.Actions, func(other model.Action) bool { return other == a })
}

// checkCaller removes what the store refuses for the call of a flow.
func checkCaller(i *model.Item, job occurrence.Occurrence) {
	if jobstep.IsFlow(job.Trigger) {
		RemoveAction(i, model.GiveUp)
	}
}

// CheckCall completes an item that can be any delivery with what the job of a call knows. It reads nothing unless the call is in doubt.
func (v *View) CheckCall(ctx context.Context, i *model.Item) error {
	id, isCall := JobOfCall(*i)
	if !isCall || !slices.Contains(i.Actions, model.GiveUp) {
		return nil
	}
	job, err := v.ReadJobHead(ctx, id)
	if IsGone(err) {
		return nil
	}
	if err != nil {
		return err
	}
	checkCaller(i, job)
	errs, err := v.Reader.ReadDoubts(ctx, []occurrence.ReadOccurrence{{Scope: job.Scope, ID: job.ID}})
	for key, text := range errs {
		if DeliverySubject(key) == i.Subject {
			i.Error = text
		}
	}
	return err
}

// The item of a flow also has notes on what an operator must know, and what the flow's own job doesn't tell.

// describeDeadlock does nothing for the zero value.
func describeDeadlock(i *model.Item, d inspect.Deadlock) {
	if d.Flows == 0 {
		return
	}
	i.IsDeadlocked = true
	AddNote(i, fmt.Sprintf("It is one of %d flows that wait for each other for ever, because the order keys of parents and children form a cycle.", d.Flows))
	AddNote(i, "Cancel and undo one of them to free the others.")
	if unbegun := JobSubject(d.Unbegun); unbegun == i.Subject {
		AddNote(i, "This one has not begun, so it can always be cancelled.")
	} else {
		AddNote(i, fmt.Sprintf("The child %s has not begun, so it can always be cancelled.", unbegun))
	}
}

// KeyWarning follows a clause about the age of a step.
const KeyWarning = "the other system may have forgotten its key, so a retry can repeat its effect"

// CapitalisedStep returns the step as the beginning of a sentence about its flow.
func CapitalisedStep(s model.OpenStep) string {
	if s.IsUndo {
		return fmt.Sprintf("The undo of its step %q", s.Name)
	}
	return fmt.Sprintf("Its step %q", s.Name)
}

// waitsWithoutAttempt are the waits of flows that have no Step to try again.
var waitsWithoutAttempt = []jobwait.Wait{jobwait.Sleeping, jobwait.Signal, jobwait.Children, jobwait.InDoubt}

// checkOldSteps warns in the items of the waiting flows that have an [inspect.OldStep]. items are those of jobs.
func (v *View) checkOldSteps(ctx context.Context, jobs []occurrence.Occurrence, items []model.Item) error {
	var places []occurrence.ReadOccurrence
	for n, o := range jobs {
		switch {
		case o.State != occurrence.Waiting, !inspect.MayHaveOldStep(o, v.Now), slices.Contains(waitsWithoutAttempt, jobwait.Wait(items[n].Wait)):
		case len(o.Receipts) == 0:
			places = append(places, occurrence.ReadOccurrence{Scope: o.Scope, ID: o.ID})
		default:
			if step, isOld := inspect.FindOldStep(o.Receipts, v.Now); isOld {
				describeOldStep(&items[n], step)
			}
		}
	}
	if len(places) == 0 {
		return nil
	}
	found, err := v.Reader.FindOldSteps(ctx, places, v.Now)
	for n, o := range jobs {
		if step, isOld := found[o.ID]; isOld {
			describeOldStep(&items[n], step)
		}
	}
	return err
}

func describeOldStep(i *model.Item, step inspect.OldStep) {
	i.OldStep = model.OpenStep{Name: step.Name, IsUndo: step.IsUndo, Round: step.Round}
	AddNote(i, fmt.Sprintf("%s was first sent at %s, more than 24 hours ago, and %s.", CapitalisedStep(i.OldStep), wording.FormatTime(step.SentAt), KeyWarning))
	AddNote(i, "Find out what the step has done, and give it its outcome instead.")
	if !slices.Contains(i.Actions, model.GiveOutcome) {
		i.Actions = slices.Insert(i.Actions, slices.Index(i.Actions, model.Undo), model.GiveOutcome)
	}
	// Whoever has looked at the flow earlier has not read the warning.
	i.Seen = selection.Vary(i.Seen, func(part string) string { return Mark(part, "old step") })
}

// addFlowNotes completes the items of flows with their [inspect.FlowNote]. items are those of jobs.
func (v *View) addFlowNotes(ctx context.Context, jobs []occurrence.Occurrence, items []model.Item) error {
	flows := slices.DeleteFunc(slices.Clone(jobs), func(o occurrence.Occurrence) bool { return !jobstep.IsFlow(o.Trigger) })
	if len(flows) == 0 {
		return nil
	}
	notes, err := v.Reader.ReadFlowNotes(ctx, flows)
	for n, o := range jobs {
		note := notes[o.ID]
		if note.First != nil && o.DueAt.After(v.Now) {
			describeFirst(&items[n], *note.First)
		}
		describeWarning(&items[n], note.Warning)
		switch {
		case note.Unread == 0:
		case HasEnded(o):
			DescribeUnread(&items[n], note.Unread)
		default:
			describeOverlooked(&items[n], note.Unread, note.Overlooked)
		}
	}
	return err
}

// describeFirst corrects what the job of a flow suggests about a First. Its due time can be only that of a look at its sources, and
// one without a signal or a child is stored as sleeping, although nothing but its time ends it.
func describeFirst(i *model.Item, first flowstore.Waiting) {
	i.Due = first.Until
	RemoveAction(i, model.Run)
}

// describeWarning does nothing for the zero value.
func describeWarning(i *model.Item, w flowstore.Warning) {
	var clauses []string
	if w.IsLarge {
		clauses = append(clauses, "its round has reached four fifths of a limit")
		AddNote(i, fmt.Sprintf("Its round has reached four fifths of a limit, which is %d steps, signals and children, or %d MiB.",
			flowstore.MaxEntries, flowstore.MaxRoundBytes>>20))
		AddNote(i, "A flow is held at that limit, so let its code take its signals and call Continue earlier.")
	}
	if w.IsIdle {
		clauses = append(clauses, "it continues again and again without waiting")
		AddNote(i, fmt.Sprintf("It has called Continue at least %d times in a row without waiting or taking a signal.", flowstore.ManyIdleRounds))
		AddNote(i, "Each round repeats its effects, so check that its code passes on a new date or position.")
	}
	i.Warning = strings.Join(clauses, ", and ")
}

// describeOverlooked completes the item of a flow that goes on with unread signals of some names.
func describeOverlooked(i *model.Item, count int, names []string) {
	const mostNamed = 3
	var named []string
	for _, name := range names[:min(len(names), mostNamed)] {
		named = append(named, fmt.Sprintf("%.80q", name))
	}
	if len(names) > mostNamed {
		named = append(named, "others")
	}
	i.Unread = count
	i.Actions = slices.Insert(i.Actions, slices.Index(i.Actions, model.Undo), model.Dismiss)
	i.Seen = selection.WithSignals(i.Seen, Mark(StateUnread, fmt.Sprintf("%d %q", count, names)))
	AddNote(i, fmt.Sprintf("It has accepted %s for which a whole round has not waited (%s).", wording.Plural(count, "signal"), strings.Join(named, ", ")))
	AddNote(i, "A later round can still take such signals. Dismissing deletes them, so deal with them by hand first.")
}

// DescribeUnread completes the item of a flow that has ended with unread signals.
func DescribeUnread(i *model.Item, count int) {
	pronoun := "them"
	if count == 1 {
		pronoun = "it"
	}
	i.Unread = count
	i.Actions = []model.Action{model.Dismiss}
	i.Seen = Mark(StateUnread, i.State)
	AddNote(i, fmt.Sprintf("It has accepted %s, and has ended without reading %s.", wording.Plural(count, "signal"), pronoun))
	AddNote(i, "Its timeline shows what is unread. Deal with that by hand, and then dismiss it.")
}

// FindHeld returns the ids of the held flows among a job and the flows that it waits for. They are all in the job's
// queue, so whoever may see the job may see them. It returns none for a plain job, and for a store without flows.
func (v *View) FindHeld(ctx context.Context, job occurrence.ReadOccurrence, trigger, ownID string) ([]string, error) {
	name, isFlow := jobstep.FlowName(trigger)
	p, hasFlows := v.Port.(flowstore.Port)
	if !isFlow || !hasFlows {
		return nil, nil
	}
	held, err := p.Flows().FindHeld(ctx, flowstore.Ref{Scope: job.Scope, Name: name, ID: ownID})
	if refused, ok := errors.AsType[*flowstore.RefusedError](err); ok && refused.Problem == flowstore.Unknown {
		return nil, v.UnknownError(JobSubject(job.ID))
	}
	return held, err
}

// AddHeldDescendants lets the item of an unfinished flow offer a retry if that reaches a held flow. The search reads
// all children that the flow waits for, so lists don't make it. The view must have read the item.
func (v *View) AddHeldDescendants(ctx context.Context, i *model.Item) error {
	if !slices.Contains(i.Actions, model.Abort) {
		return nil
	}
	_, names, _ := i.Subject.Parse()
	job := v.PlaceOf(names[0])
	held, err := v.FindHeld(ctx, job, i.Name, i.OwnID)
	if err != nil || len(held) == 0 {
		return err
	}
	if !slices.Contains(i.Actions, model.Retry) {
		i.Actions = slices.Insert(i.Actions, 0, model.Retry)
	}
	held = slices.DeleteFunc(held, func(id string) bool { return id == job.ID })
	if len(held) == 0 {
		return nil
	}
	i.HeldDescendants = len(held)
	AddNote(i, fmt.Sprintf("It waits for %s, which a retry of this flow tries again.", wording.Plural(len(held), "held flow")))
	return v.AddOldDescendants(ctx, i, job.Scope, held)
}

// AddOldDescendants warns in the item of a flow of the old steps of some flows that it waits for.
func (v *View) AddOldDescendants(ctx context.Context, i *model.Item, scope countersign.Scope, ids []string) error {
	for some := range slices.Chunk(ids, MostOfOneRead) {
		places := make([]occurrence.ReadOccurrence, len(some))
		for n, id := range some {
			places[n] = occurrence.ReadOccurrence{Scope: scope, ID: id}
		}
		found, err := v.Reader.FindOldSteps(ctx, places, v.Now)
		if err != nil {
			return err
		}
		for _, id := range some {
			if step, isOld := found[id]; isOld {
				open := model.OpenStep{Name: step.Name, IsUndo: step.IsUndo, Round: step.Round}
				i.OldDescendants = append(i.OldDescendants, model.OldDescendant{Subject: JobSubject(id), Step: open})
			}
		}
	}
	if len(i.OldDescendants) > 0 {
		const text = "In %s that it waits for, such as %s, a step was first sent more than 24 hours ago, and %s."
		AddNote(i, fmt.Sprintf(text, wording.Plural(len(i.OldDescendants), "flow"), i.OldDescendants[0].Subject, KeyWarning))
	}
	return nil
}
