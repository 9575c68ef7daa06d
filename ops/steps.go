package ops

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
)

// mostPlacesOfCalls is in how many places a list looks for the jobs of its calls.
const mostPlacesOfCalls = 500

// addSteps adds the steps, sleeps and calls of a job, and notes in its item what it waits for.
func (t *teller) addSteps(ctx context.Context, o occurrence.Occurrence, i *Item, r *relatives) error {
	for _, s := range jobstep.List(o.Receipts) {
		t.add(stepEntry(o, s))
		switch {
		case s.Kind == jobstep.Result:
			r.commits = append(r.commits, s.At)
		case s.Kind == jobstep.Sleep && o.State == occurrence.Waiting && s.Epoch == o.Epoch:
			i.Note = strings.Replace(i.Note, noteOfWait(jobwait.Sleeping, o), "", 1) // a list does not know the step
			i.addNote(fmt.Sprintf("It sleeps in its step %q.", s.Name))
		case s.Kind == jobstep.Call:
			r.others = append(r.others, deliverySubject(s.Record))
		}
		if s.State != jobstep.Open {
			continue
		}
		call, err := t.db.GetEvidence(ctx, s.Record)
		if err != nil {
			return err
		}
		if isInDoubt(call) {
			i.addNote(fmt.Sprintf("Nobody knows whether its call %q has happened, and cancelling the job does not undo it. Resolve %s.", s.Name, deliverySubject(s.Record)))
		}
	}
	return nil
}

func stepEntry(o occurrence.Occurrence, s jobstep.Step) Entry {
	e := Entry{At: s.At, Subject: jobSubject(o.ID), Stage: stageStep, What: string(s.Kind), Detail: s.Name + ": " + string(s.State), Payload: s.Result, Error: s.Reason}
	e.Failed = slices.Contains([]jobstep.State{jobstep.NotDone, jobstep.Refused, jobstep.GivenUp}, s.State)
	switch {
	case s.Kind == jobstep.Call:
		e.Stage = stageCall
		e.Link = deliverySubject(s.Record)
	case s.Kind == jobstep.Sleep && !s.Until.IsZero():
		e.Detail = s.Name + ": until " + s.Until.UTC().Format(time.RFC3339)
	}
	return e
}

// isInDoubt reports whether nobody knows what a call has done, and no worker waits for its answer.
func isInDoubt(r ack.Record) bool {
	return r.State == ack.EffectIndeterminate || hasOpenCall(r) && !r.IsReserved() && !r.State.IsFinished()
}

// describeCall changes the item of a delivery into that of a job's call, for which no message comes.
func (i *Item) describeCall(r ack.Record, job, name string) {
	i.Title = "call " + inspect.StepLabel(name)
	i.Cause = jobSubject(job)
	switch {
	case isInDoubt(r):
		i.Note = "Nobody knows whether this call of a job has happened. Ask the other system for its idempotency key, and then decide."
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

// nameJobsOfCalls adds its job to the title of each call, so that the calls of a list can be told apart. A call does not store the queue
// of its job. So with many queues, only the first calls get it, or none.
func (l *look) nameJobsOfCalls(ctx context.Context, items []Item) error {
	var ids []string
	for _, i := range items {
		if id, isCall := jobOfCall(i); isCall {
			ids = append(ids, id)
		}
	}
	if len(ids) == 0 {
		return nil
	}
	scopes, err := l.scopes(ctx)
	if err != nil || len(scopes) == 0 || len(scopes) > mostPlacesOfCalls {
		return err
	}
	var places []occurrence.ReadOccurrence
	for _, id := range slices.Compact(ids[:min(len(ids), mostPlacesOfCalls/len(scopes))]) {
		for _, scope := range scopes {
			places = append(places, occurrence.ReadOccurrence{Scope: scope, ID: id})
		}
	}
	jobs, err := l.reader.FindJobsAt(ctx, places)
	if err != nil {
		return err
	}
	byID := map[string]occurrence.Occurrence{}
	for _, o := range jobs {
		byID[o.ID] = o
	}
	for n, i := range items {
		id, _ := jobOfCall(i)
		if o, isFound := byID[id]; isFound {
			items[n].Title += " of " + titleOf(o)
			items[n].checkCaller(o)
		}
	}
	return nil
}

// jobOfCall returns the id of the job that has made a call, if the item is one.
func jobOfCall(i Item) (id string, isCall bool) {
	kind, names, err := i.Subject.Parse()
	if err != nil || kind != countersign.DeliverySubject {
		return "", false
	}
	id, _, isCall = jobstep.ParseCallKey(names[0])
	return id, isCall
}

// addCall adds what the ledger knows about a call. Its evidence is the step's result.
func (t *teller) addCall(r ack.Record) {
	s := deliverySubject(r.Key)
	t.add(Entry{At: cmp.Or(r.KeySince, r.AttemptedAt), Subject: s, Stage: stageCall, What: "called", Detail: "with the idempotency key " + r.ProviderKey})
	t.addAttempt(r, stageCall)
	t.add(Entry{At: r.EvidencedAt, Subject: s, Stage: stageReceipt, What: "evidenced", Payload: []byte(r.Evidence)})
}
