package decision

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// retryJob retries a job. For a flow, it first retries the held flows that it waits for, each in a transaction of its
// own. The store also takes a retry while a worker is replaying a held flow, so one search finds them all.
func retryJob(ctx context.Context, v *record.View, d model.Decision, names []string) error {
	job, err := v.ReadJobHead(ctx, names[0])
	if err != nil {
		return err
	}
	if !jobstep.IsFlow(job.Trigger) {
		return settleJob(ctx, v, d, names)
	}
	retried, err := retryDescendants(ctx, v, d, job)
	if err != nil {
		return err
	}
	count := fmt.Sprintf(" (%s that it waits for)", wording.Plural(retried, "held flow"))
	if retried > 0 && len(d.Reason)+len(count) <= occurrence.MaxErrorBytes {
		d.Reason += count
	}
	err = settleJob(ctx, v, d, names)
	switch {
	case err == nil:
		v.Retried = append(v.Retried, job.ID)
	case isNotHeld(err) && retried > 0:
		f, err := reachFlow(ctx, v, d, job.ID)
		if err != nil {
			return err
		}
		return f.store.LogRetry(ctx, f.ref, d.Operator, d.Reason)
	case isNotHeld(err) && !record.HasEnded(job):
		return &rewordedError{"Neither this flow nor one that it waits for is held, so there is nothing to retry.", err}
	}
	return err
}

// retryDescendants returns how many flows it has retried.
func retryDescendants(ctx context.Context, v *record.View, d model.Decision, job occurrence.Occurrence) (retried int, _ error) {
	held, err := v.FindHeld(ctx, occurrence.ReadOccurrence{Scope: job.Scope, ID: job.ID}, job.Trigger, job.IdempotencyID)
	if err != nil {
		return 0, err
	}
	for _, id := range held {
		if id == job.ID {
			continue
		}
		v.NotePlace(occurrence.ReadOccurrence{Scope: job.Scope, ID: id})
		switch err := settleJob(ctx, v, d, []string{id}); {
		case err == nil:
			v.Retried = append(v.Retried, id)
			retried++
		case !isNotHeld(err): // otherwise it has gone on since the search
			return retried, err
		}
	}
	return retried, nil
}

func isNotHeld(err error) bool {
	_, found := errors.AsType[*occurrence.NotQuarantinedError](err)
	return found
}

// describeRetry adds to the item of a flow what the view's retry has reached. If the old steps can't be read, the
// retry is done all the same.
func describeRetry(ctx context.Context, v *record.View, i *model.Item) {
	i.Retried = len(v.Retried)
	if i.Retried == 0 {
		return
	}
	descendants := v.Retried
	if last := len(descendants) - 1; record.JobSubject(descendants[last]) == i.Subject {
		descendants = descendants[:last]
	}
	i.HeldDescendants = len(descendants)
	_ = v.AddOldDescendants(ctx, i, v.PlaceOf(v.Retried[0]).Scope, descendants)
}

// explainEndedFlow rewords a refusal that calls a failed flow completed, as its job is.
func explainEndedFlow(ctx context.Context, v *record.View, id string, refusal error) error {
	_, isFinished := errors.AsType[*occurrence.FinishedError](refusal)
	_, isNotWaiting := errors.AsType[*occurrence.NotWaitingError](refusal)
	if !isFinished && !isNotWaiting && !isNotHeld(refusal) {
		return refusal
	}
	job, err := v.ReadJobHead(ctx, id)
	switch {
	case err != nil, !jobstep.IsFlow(job.Trigger), job.State != occurrence.Completed, job.LastError == "":
		return refusal
	case job.LastError == inspect.UnknownEnd:
		return &rewordedError{"The flow has ended, and was pruned or erased since.", refusal}
	}
	const text = "The flow has failed, and a failed flow never runs again. If the work is still needed, start a flow with a new id."
	return &rewordedError{text, refusal}
}

// A rewordedError is a refusal of the store in the words for a flow.
type rewordedError struct {
	text    string
	refusal error
}

func (e *rewordedError) Error() string { return e.text }
func (e *rewordedError) Unwrap() error { return e.refusal }
