package record

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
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

// The error that has put a call in doubt is stored with the steps of its job. The ledger has only what is safe to keep for longer.

// addErrorsOfDoubts gives each job that is in doubt the error of its call, or of the first by name. items are those of jobs.
func (v *View) addErrorsOfDoubts(ctx context.Context, jobs []occurrence.Occurrence, items []model.Item) error {
	var places []occurrence.ReadOccurrence
	for n, o := range jobs {
		if items[n].Wait == string(jobwait.InDoubt) {
			places = append(places, occurrence.ReadOccurrence{Scope: o.Scope, ID: o.ID})
		}
	}
	byCall, err := v.Reader.ReadDoubts(ctx, places)
	byJob := map[string]string{}
	for _, key := range slices.Sorted(maps.Keys(byCall)) {
		id, _, _ := jobstep.ParseCallKey(key)
		byJob[id] = cmp.Or(byJob[id], byCall[key])
	}
	for n, o := range jobs {
		items[n].Error = cmp.Or(byJob[o.ID], items[n].Error)
	}
	return err
}

// DeliveryItems returns records of the ledger as items, with the errors of the calls that are in doubt.
func (v *View) DeliveryItems(ctx context.Context, records []ack.Record) ([]model.Item, error) {
	byCall, err := v.readErrorsOfCalls(ctx, records)
	if err != nil {
		return nil, err
	}
	var keys []string
	for _, r := range records {
		if _, _, isCall := jobstep.ParseCallKey(r.Key); !isCall {
			keys = append(keys, r.Key)
		}
	}
	var letters map[string]deadletter.Reviews
	if len(keys) > 0 {
		letters, err = v.ReviewLetters(ctx, keys...)
	}
	var items []model.Item
	for _, r := range records {
		i := DeliveryItem(r)
		if canReplay(letters[r.Key]) {
			addLettersToRecord(&i, r, letters[r.Key])
			i.State = string(r.State) // by which it was listed
		}
		i.Error = cmp.Or(byCall[r.Key], i.Error)
		items = append(items, i)
	}
	return items, err
}

func (v *View) readErrorsOfCalls(ctx context.Context, records []ack.Record) (map[string]string, error) {
	calls := slices.DeleteFunc(slices.Clone(records), func(r ack.Record) bool {
		_, _, isCall := jobstep.ParseCallKey(r.Key)
		return !isCall || !IsInDoubt(r)
	})
	if len(calls) == 0 {
		return nil, nil
	}
	scopes, err := v.Scopes(ctx)
	if err != nil {
		return nil, err
	}
	return v.Reader.ReadErrorsOfCalls(ctx, scopes, calls)
}
