package ops

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
)

// The states of flows whose jobs are completed.
const (
	stateFailed = "failed"
	stateEnded  = "ended" // it was pruned or erased, and can have failed
)

// shortIDDigits is how much of its parent's id the title of a child has.
const shortIDDigits = 12

// titleOf returns what operators call a job. The id of a child is long, and its user has not chosen it.
func titleOf(o occurrence.Occurrence) string {
	parent, step, isChild := jobstep.ParseChildID(o.IdempotencyID)
	if isChild && jobstep.IsFlow(o.Trigger) {
		return fmt.Sprintf("%s %s of %s", inspect.Label(o.Trigger), inspect.StepLabel(step), jobSubject(parent[:shortIDDigits]))
	}
	return inspect.Label(o.Trigger) + " " + o.IdempotencyID
}

// describeFlow changes the item of a job into that of a flow. It needs no history: see [Item.checkHistory] for what that adds.
func (i *Item) describeFlow(o occurrence.Occurrence, now time.Time) {
	i.Flow, _ = jobstep.FlowName(o.Trigger)
	i.WaitsFor = o.WaitsFor
	i.Attempts = 0 // each step has its own
	if o.State == occurrence.Completed {
		i.describeEnd(o)
	}
	if hasEnded(o) {
		return
	}
	if inspect.IsEndless(i.Due, now) {
		i.Due = time.Time{}
	}
	i.removeAction(Cancel)
	if i.State == stateHeld {
		i.Actions = []Action{Retry, GiveOutcome}
		i.Note = "Nothing is undone or lost while it is held. Its error says what helps."
		// Replays give a held flow new epochs, and change nothing. The stack of a panic can differ between them.
		reason, _, _ := strings.Cut(o.LastError, "\n")
		i.Seen = mark(stateHeld, strconv.FormatInt(o.HeldSince.UnixMicro(), 10)+reason)
	}
	i.Actions = append(i.Actions, Undo, Abort)
}

// describeEnd tells how a flow has ended whose job is completed.
func (i *Item) describeEnd(o occurrence.Occurrence) {
	switch o.LastError {
	case "":
	case inspect.UnknownEnd:
		i.State = stateEnded
		i.Note = "It was pruned or erased, so " + inspect.UnknownEnd + "."
	default:
		i.State = stateFailed
		i.Error = o.LastError
	}
}

func (i *Item) removeAction(a Action) {
	i.Actions = slices.DeleteFunc(i.Actions, func(other Action) bool { return other == a })
}

// checkCaller removes what the store refuses for the call of a flow.
func (i *Item) checkCaller(job occurrence.Occurrence) {
	if jobstep.IsFlow(job.Trigger) {
		i.removeAction(GiveUp)
	}
}

// checkCall is checkCaller for an item that can be any delivery. It reads only the job of a call that is in doubt.
func (l *look) checkCall(ctx context.Context, i *Item) error {
	id, isCall := jobOfCall(*i)
	if !isCall || !slices.Contains(i.Actions, GiveUp) {
		return nil
	}
	job, err := l.readJobHead(ctx, id)
	if isGone(err) {
		return nil
	}
	i.checkCaller(job)
	return err
}
