package countersigntest

import (
	"encoding/json"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

const (
	operator = "countersigntest"

	// muchLater changes each part of a date and a time, and the weekday.
	muchLater = 400*24*time.Hour + 13*time.Hour + time.Minute + time.Second
)

// recoverFlow makes the flow that the fault has hit due again, after the process has been down.
func (r *crashRun) recoverFlow() {
	r.Helper()
	store := storeOf(r, r.worker)
	ref, tracked := r.tracker.hitStep()
	victim := store.read(ref)
	step, isStored := victim.find(r.tracker.fault.isAt)
	switch {
	case r.tracker.fault.step == flowstore.CleanUpName:
		read := occurrence.ReadOccurrence{Scope: victim.Scope, ID: flowstore.CleanUpOf(victim.Occurrence)}
		cleanUp, err := store.db.ReadOccurrence(r.ctx, read)
		store.must("read the clean-up of a flow", err)
		r.endLease(store, cleanUp)
	case victim.State == occurrence.InProgress:
		r.replayLater(victim)
		r.endLease(store, victim.Occurrence)
	case !isStored, step.Outcome != nil, !victim.HeldSince.IsZero():
		r.tracker.endRecovery()
	case step.IsInDoubt():
		r.settleDoubt(store, victim, step, tracked)
	default: // it waits for the step's next attempt
		r.tracker.endRecovery()
		_, err := store.db.WakeOccurrence(r.ctx, occurrence.WakeOccurrence{Scope: victim.Scope, ID: victim.ID})
		store.must("wake a flow", err)
	}
}

func (r *crashRun) endLease(store flowStore, job occurrence.Occurrence) {
	r.Helper()
	lease := occurrence.Lease{ID: job.ID, Epoch: job.Epoch}
	_, err := store.db.ReleaseOccurrence(r.ctx, occurrence.ReleaseOccurrence{Scope: job.Scope, Lease: lease})
	store.must("end the lease of the crashed worker", err)
}

// replayLater fails the test if the handler would not match the flow's history after a long outage. It runs no step.
func (r *crashRun) replayLater(victim storedJob) {
	r.Helper()
	r.advance(muchLater)
	all, err := flow.Check(r.ctx, r.worker)
	r.advance(-muchLater)
	if err != nil {
		r.Fatalf("countersigntest: replay the flows: %v", err)
	}
	for _, held := range all {
		if (flowstore.Ref{Scope: held.Scope, Name: held.Flow, ID: held.ID}) == victim.ref() {
			r.Fatalf("countersigntest: the handler of %s does something else when it runs again at a later time: %s\n"+
				"Read the time, random values and all that can change inside a step.", victim, held.Reason)
		}
	}
}

func (r *crashRun) advance(by time.Duration) {
	for _, c := range r.allClocks() {
		c.Advance(by)
	}
}

// settleDoubt follows a run after which the call that the fault has hit is in doubt.
func (r *crashRun) settleDoubt(store flowStore, victim storedJob, step flowstore.Step, tracked trackedStep) {
	r.Helper()
	call := store.readCall(step)
	hasLookUp := call.Terms.Effect != ack.ExternalWithoutLookup
	switch {
	case tracked.effect == noEffect && (tracked.hasLooked || !hasLookUp): // a look-up that says so is right, and would be believed later
		_, err := ack.Resolve(r.ctx, store.db, ack.Resolution{Record: call, Operator: operator, Absent: true})
		store.must("say that a call has not happened", err)
	case tracked.effect == hadEffect && !hasLookUp:
		r.confirmCall(store, victim, step, call, tracked.result)
	case hasLookUp && call.AsOf.Sub(call.DeliveryEnds) <= longestDoubt:
		r.advance(max(victim.DueAt.Sub(call.AsOf), 0))
		return
	}
	r.tracker.endRecovery()
}

// confirmCall says as an operator that a call has happened, and gives its step the result that the function has returned.
func (r *crashRun) confirmCall(store flowStore, victim storedJob, step flowstore.Step, call ack.Record, result any) {
	r.Helper()
	text, err := json.Marshal(result)
	store.must("encode the result of a call", err)
	for _, evidence := range evidenceFor(text) {
		_, err = ack.Resolve(r.ctx, store.db, ack.Resolution{Record: call, Operator: operator, Evidence: evidence})
		if !errors.Is(err, countersign.ErrRefused) {
			break
		}
	}
	store.must("say that a call has happened", err)
	outcome := flowstore.Outcome{Result: text, Operator: operator}
	store.must("give a call its result", store.flows.GiveOutcome(r.ctx, flowstore.GiveOutcome{Flow: victim.ref(), Step: step.Key(), Outcome: outcome}))
}

// evidenceFor returns texts of which the ledger accepts one as the evidence of a call. That must have the form of the call's result, and
// is much shorter than a result can be.
func evidenceFor(result []byte) []string {
	return []string{string(result), operator, "[]", jobstep.NoResult}
}
