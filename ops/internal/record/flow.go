package record

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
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
