package flow

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/untyped"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/trigger"
)

// OnGiveUp sets the handler that cleans up after a flow which has failed or was cancelled. Use it to free what the
// caller of Start has taken, such as a room, because a flow that is cancelled before its first run makes no undo. The
// flow needs [Options].GivesUp, or the worker refuses to start.
//
// The commit that ends the flow enqueues one job in the flow's queue. That is after all undos, or at once if the flow
// has never run. A child gets one too, and a flow with several rounds gets only one. h receives the input of Start, and
// as cause the error that [Ref.Wait] returns, such as [ErrCancelled].
//
// The job is an ordinary one: see [occurrence.Handler]. So h runs at least once, and is quarantined after
// [occurrence.DefaultAttemptLimit] attempts. Nothing waits for it: neither Wait, nor a parent, nor the next flow with
// the same order key or unique key. An input that would hold the flow holds this job too.
//
// No job follows a flow that is replaced, aborted or erased. The erasure of a data subject waits for a job that is
// enqueued already, and for what h enqueues or sends. The erasure of the flow itself or of its tenant cancels the job.
func (d *Flow[In, Out]) OnGiveUp(
	w *occurrence.Worker, h func(ctx context.Context, input In, job occurrence.Claimed, cause error) error,
) {
	var cleanUp cleanUpHandler
	if h != nil {
		cleanUp = func(ctx context.Context, input any, job occurrence.Claimed, cause error) error {
			return h(ctx, *input.(*In), job, cause)
		}
	}
	d.untyped().onGiveUp(w, cleanUp)
}

// A cleanUpHandler is a handler of [Flow.OnGiveUp] that gets a pointer to its decoded input.
type cleanUpHandler func(ctx context.Context, input any, job occurrence.Claimed, cause error) error

func (d untypedFlow) onGiveUp(w *occurrence.Worker, h cleanUpHandler) {
	if w == nil {
		return // its Run returns the error
	}
	worker := jobstep.WorkerOf(w)
	if err := d.checkOnGiveUp(h); err != nil {
		worker.Err = errors.Join(worker.Err, fmt.Errorf("flow %.80q: %w", d.nameOrEmpty(), err))
		return
	}
	// A typed job runs in parallel by default. Its payload stays JSON, because only the input has the user's type.
	kind := occurrence.Define[json.RawMessage](jobstep.CleanUpTrigger(d.trigger()), occurrence.JobOptions{})
	kind.Handle(w, func(ctx context.Context, payload json.RawMessage, job occurrence.Claimed) error {
		var stored flowstore.CleanUp
		if err := json.Unmarshal(payload, &stored); err != nil {
			return occurrence.Never(err)
		}
		flow := flowstore.Ref{Scope: job.Scope, Name: d.name, ID: stored.FlowID}
		if stored.Input == nil {
			var err error
			if stored.Input, err = readInput(ctx, worker, flow); err != nil {
				return err
			}
		}
		input, err := d.decodeForCleanUp(stored.Input)
		if err != nil {
			return jobstep.Of(job).NoteMisfit(err)
		}
		return interceptCleanUp(worker, flow, job, func() error { return h(datasubject.ForUndo(ctx), input, job, &finalError{stored.Cause}) })
	})
}

func (d untypedFlow) checkOnGiveUp(h cleanUpHandler) error {
	switch err := d.check(); {
	case err != nil:
		return err
	case h == nil:
		return &countersign.MalformedError{Field: "handler of OnGiveUp", Reason: "is nil"}
	case !d.options.GivesUp:
		return &countersign.MalformedError{Field: "OnGiveUp", Reason: "would never run: set GivesUp in the flow's options"}
	}
	return nil
}

// readInput returns the input of a flow whose clean-up had no room for a copy.
func readInput(ctx context.Context, worker *workerHooks, flow flowstore.Ref) ([]byte, error) {
	ended, err := worker.Queue.ReadOccurrence(ctx, jobRead(flow.Scope, flow.Job()))
	_, isDeleted := errors.AsType[*occurrence.UnknownOccurrenceError](err)
	if isDeleted || err == nil && len(ended.Payload) == 0 {
		return nil, occurrence.Never(errors.New("the flow's input was too large to copy, and the flow has been pruned"))
	}
	return ended.Payload, err
}

// decodeForCleanUp returns a pointer to the input. It refuses what would hold the flow.
func (d untypedFlow) decodeForCleanUp(text []byte) (any, error) {
	input := untyped.New(d.inputType)
	unknownField, err := decodeAndCompare(text, input)
	switch {
	case err != nil:
		return nil, fmt.Errorf("the flow's input %w", err)
	case unknownField != "" && d.options.Strict:
		return nil, fmt.Errorf("the flow's input has the field %.80q, which this code doesn't know", unknownField)
	}
	return input, nil
}

// interceptCleanUp calls the user's handler, unless a test stands in for it.
func interceptCleanUp(worker *workerHooks, flow flowstore.Ref, job occurrence.Claimed, do func() error) error {
	if worker.Intercept == nil {
		return do()
	}
	function := jobstep.Function{Scope: flow.Scope, Flow: flow.Name, ID: flow.ID, Step: flowstore.CleanUpName, Key: job.GlobalID}
	return worker.Intercept(function, do)
}

// declareCleanUp is [jobstep.DeclareCleanUp] for the run's own kind of flow, or for that of a child.
func (f *Run) declareCleanUp(ctx context.Context, kind string) error {
	db, canRegister := f.live.store.Engine().(trigger.Store)
	if !canRegister || slices.Contains(f.live.declared, kind) {
		return nil
	}
	err := jobstep.DeclareCleanUp(ctx, db, f.ref.Scope.EventStore, jobstep.CleanUpTrigger(jobstep.FlowTrigger(kind)))
	if err == nil {
		f.live.declared = append(f.live.declared, kind)
	}
	return err
}
