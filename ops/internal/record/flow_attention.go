package record

import (
	"context"
	"fmt"
	"slices"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
)

// This file adds to the items of flows what an operator must know, and what their own jobs don't tell.

// describeDeadlock does nothing for the zero value.
func (i *Item) describeDeadlock(d inspect.Deadlock) {
	if d.Flows == 0 {
		return
	}
	i.IsDeadlocked = true
	i.AddNote(fmt.Sprintf("It is one of %d flows that wait for each other for ever, because the order keys of parents and children form a cycle.", d.Flows))
	i.AddNote("Cancel and undo one of them to free the others.")
	if unbegun := JobSubject(d.Unbegun); unbegun == i.Subject {
		i.AddNote("This one has not begun, so it can always be cancelled.")
	} else {
		i.AddNote(fmt.Sprintf("The child %s has not begun, so it can always be cancelled.", unbegun))
	}
}

// KeyWarning follows a clause about the age of a step.
const KeyWarning = "the other system may have forgotten its key, so a retry can repeat its effect"

// Capitalised returns the step as the beginning of a sentence about its flow.
func (s OpenStep) Capitalised() string {
	if s.IsUndo {
		return fmt.Sprintf("The undo of its step %q", s.Name)
	}
	return fmt.Sprintf("Its step %q", s.Name)
}

// waitsWithoutAttempt are the waits of flows that have no Step to try again.
var waitsWithoutAttempt = []jobwait.Wait{jobwait.Sleeping, jobwait.Signal, jobwait.Children, jobwait.InDoubt}

// checkOldSteps warns in the items of the waiting flows that have an [inspect.OldStep]. items are those of jobs.
func (v *View) checkOldSteps(ctx context.Context, jobs []occurrence.Occurrence, items []Item) error {
	var places []occurrence.ReadOccurrence
	for n, o := range jobs {
		switch {
		case o.State != occurrence.Waiting, !inspect.MayHaveOldStep(o, v.Now), slices.Contains(waitsWithoutAttempt, jobwait.Wait(items[n].Wait)):
		case len(o.Receipts) == 0:
			places = append(places, occurrence.ReadOccurrence{Scope: o.Scope, ID: o.ID})
		default:
			if step, isOld := inspect.FindOldStep(o.Receipts, v.Now); isOld {
				items[n].describeOldStep(step)
			}
		}
	}
	reader, canTell := v.Reader.(inspect.OldStepReader)
	if !canTell || len(places) == 0 {
		return nil
	}
	found, err := reader.FindOldSteps(ctx, places, v.Now)
	for n, o := range jobs {
		if step, isOld := found[o.ID]; isOld {
			items[n].describeOldStep(step)
		}
	}
	return err
}

func (i *Item) describeOldStep(step inspect.OldStep) {
	i.OldStep = OpenStep{Name: step.Name, IsUndo: step.IsUndo}
	i.AddNote(fmt.Sprintf("%s was first sent at %s, more than 24 hours ago, and %s.", i.OldStep.Capitalised(), FormatTime(step.SentAt), KeyWarning))
	i.AddNote("Find out what the step has done, and give it its outcome instead.")
	if !slices.Contains(i.Actions, GiveOutcome) {
		i.Actions = slices.Insert(i.Actions, slices.Index(i.Actions, Undo), GiveOutcome)
	}
	// Whoever has looked at the flow earlier has not read the warning.
	i.Seen = selection.Vary(i.Seen, func(part string) string { return Mark(part, "old step") })
}

// checkUnread completes the items of the flows that have ended with unread signals. items are those of jobs.
func (v *View) checkUnread(ctx context.Context, jobs []occurrence.Occurrence, items []Item) error {
	var ended []occurrence.Occurrence
	for _, o := range jobs {
		if jobstep.IsFlow(o.Trigger) && HasEnded(o) {
			ended = append(ended, o)
		}
	}
	reader, canTell := v.Reader.(inspect.UnreadReader)
	if !canTell || len(ended) == 0 {
		return nil
	}
	counts, err := reader.CountUnread(ctx, ended)
	for n, o := range jobs {
		if count := counts[o.ID]; count > 0 {
			items[n].DescribeUnread(count)
		}
	}
	return err
}

// DescribeUnread completes the item of a flow that has ended with unread signals.
func (i *Item) DescribeUnread(count int) {
	pronoun := "them"
	if count == 1 {
		pronoun = "it"
	}
	i.Unread = count
	i.Actions = []Action{Dismiss}
	i.Seen = Mark(StateUnread, i.State)
	i.AddNote(fmt.Sprintf("It has accepted %s, and has ended without reading %s.", Plural(count, "signal"), pronoun))
	i.AddNote("Its story shows what is unread. Deal with that by hand, and then dismiss it.")
}
