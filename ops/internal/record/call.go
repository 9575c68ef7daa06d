package record

import (
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// mostPlacesOfCalls is in how many places a list looks for the jobs of its calls.
const mostPlacesOfCalls = 500

// IsInDoubt reports whether nobody knows what a call has done, and no worker waits for its answer.
func IsInDoubt(r ack.Record) bool {
	return r.State == ack.EffectIndeterminate || HasOpenCall(r) && !r.IsReserved() && !r.State.IsFinished()
}

// describeCall changes the item of a delivery into that of a job's call, for which no message comes.
func describeCall(i *model.Item, r ack.Record, job, name string) {
	i.Title = "call " + inspect.StepLabel(name)
	i.Cause = JobSubject(job)
	i.HasStoppedComing = false
	switch {
	case IsInDoubt(r):
		i.Note = wording.CallInDoubt + " Ask the other system for its idempotency key, and then decide."
		return
	case inspect.IsFailedCall(r):
		i.Note = "The call has had no effect. Its job decides whether it is made again."
	case r.State == ack.TerminalFailure:
		i.Note = "The call was refused or given up, and its job never makes it again."
	case r.State.IsFinished() || r.State.NeedsAttention() || !r.EvidencedAt.IsZero():
		i.Note = ""
	default:
		i.Note = "A worker makes the call."
	}
	i.Actions = nil
	i.Seen = ""
}

// NameJobsOfCalls adds its job to the title of each call, so that the calls of a list can be told apart. A call does not store the queue
// of its job. So with many queues, only the first calls get it, or none.
func (v *View) NameJobsOfCalls(ctx context.Context, items []model.Item) error {
	var ids []string
	for _, i := range items {
		if id, isCall := JobOfCall(i); isCall {
			ids = append(ids, id)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	scopes, err := v.Scopes(ctx)
	if err != nil || len(scopes) == 0 || len(scopes) > mostPlacesOfCalls {
		return err
	}
	var places []occurrence.ReadOccurrence
	for _, id := range slices.Compact(ids[:min(len(ids), mostPlacesOfCalls/len(scopes))]) {
		for _, scope := range scopes {
			places = append(places, occurrence.ReadOccurrence{Scope: scope, ID: id})
		}
	}
	jobs, err := v.Reader.FindJobsAt(ctx, places)
	if err != nil {
		return err
	}
	byID := map[string]occurrence.Occurrence{}
	for _, o := range jobs {
		byID[o.ID] = o
	}
	for n, i := range items {
		id, _ := JobOfCall(i)
		if o, isFound := byID[id]; isFound {
			items[n].CallerTitle = TitleOf(o)
			items[n].Title += " of " + items[n].CallerTitle
			checkCaller(&items[n], o)
		}
	}
	return nil
}

// JobOfCall returns the id of the job that has made a call, if the item is one.
func JobOfCall(i model.Item) (id string, isCall bool) {
	kind, names, err := i.Subject.Parse()
	if err != nil || kind != countersign.DeliverySubject {
		return "", false
	}
	id, _, isCall = jobstep.ParseCallKey(names[0])
	return id, isCall
}
