package record

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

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
