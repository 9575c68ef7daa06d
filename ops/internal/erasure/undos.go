package erasure

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/internal/wording"
	"github.com/countersign/countersign/ops/model"
)

// The erasure of a person waits for what is owed to that person:
//
//   - A flow that is cancelled or being undone, with its descendants, and then its clean-up.
//   - The jobs, flows and outbox messages that an undo or a clean-up has caused, unless they are not due for over a week.
//
// Every other flow ends at once, also the parent of a child that is being undone. If it went on, it could charge again,
// or undo a good payment because the erasure has cancelled a job that it waits for. The outcome names its steps instead.

// findUndoing returns the unfinished flows that are cancelled or being undone, and their descendants. The jobs must be
// in the order of their numbers.
func findUndoing(ctx context.Context, v *record.View, labelled []inspect.Labelled) (map[countersign.Subject]bool, error) {
	var flows, unfinished []inspect.LinkedJob
	for _, l := range labelled {
		if jobstep.IsFlow(l.Job.Trigger) {
			flows = append(flows, l.Job)
		}
		if isUnfinishedFlow(l.Job) {
			unfinished = append(unfinished, l.Job)
		}
	}
	undos, err := v.Reader.ReadUndos(ctx, placesOf(unfinished))
	return withDescendants(flows, undos), err
}

// withDescendants returns those of some flows that undos says are undoing, and their descendants. Parents come first.
func withDescendants(flows []inspect.LinkedJob, undos map[string]inspect.Undos) map[countersign.Subject]bool {
	isUndoing := map[countersign.Subject]bool{}
	for _, flow := range flows {
		if id := flow.ID(); undos[id].IsUndoing || isUndoing[wholeOf(flow.Scope, flow.Trigger, flow.IdempotencyID)] {
			isUndoing[record.JobSubject(id)] = true
		}
	}
	return isUndoing
}

func isUnfinishedFlow(job inspect.LinkedJob) bool {
	return jobstep.IsFlow(job.Trigger) && !job.HasEnded
}

func placesOf(jobs []inspect.LinkedJob) []occurrence.ReadOccurrence {
	places := make([]occurrence.ReadOccurrence, len(jobs))
	for at, job := range jobs {
		places[at] = occurrence.ReadOccurrence{Scope: job.Scope, ID: job.ID()}
	}
	return places
}

// isDistant reports whether work that is owed to a person is due too late for their erasure to wait. Such work is more
// likely a reminder than a refund.
func isDistant(due, now time.Time) bool { return due.After(now.Add(maxWait)) }

// readNotUndone returns those of some flows that have steps which are not undone.
func readNotUndone(ctx context.Context, v *record.View, flows []inspect.LinkedJob) ([]model.FlowNotUndone, error) {
	undos, err := v.Reader.ReadUndos(ctx, placesOf(flows))
	return notUndoneOf(flows, undos), err
}

// notUndoneOf is [readNotUndone] for a caller that has read the undos.
func notUndoneOf(flows []inspect.LinkedJob, undos map[string]inspect.Undos) (all []model.FlowNotUndone) {
	for _, flow := range flows {
		id := flow.ID()
		if steps := undos[id].Steps; len(steps) > 0 {
			name, _ := jobstep.FlowName(flow.Trigger)
			all = append(all, model.FlowNotUndone{Subject: record.JobSubject(id), Flow: name, ID: flow.IdempotencyID, Steps: steps})
		}
	}
	return all
}

// sortFlows returns the flows of a map, the oldest first.
func sortFlows(flows map[string]inspect.LinkedJob) []inspect.LinkedJob {
	return slices.SortedFunc(maps.Values(flows), func(a, b inspect.LinkedJob) int { return cmp.Compare(a.Number, b.Number) })
}

// flowsAmong returns the flows that some references name. flows has them by their ids.
func flowsAmong(jobs []inspect.JobRef, flows map[string]inspect.LinkedJob) (found []inspect.LinkedJob) {
	for _, job := range jobs {
		if flow, isFlow := flows[job.ID]; isFlow {
			found = append(found, flow)
		}
	}
	return found
}

// maxStepsNamed is how many steps of one flow a warning names.
const maxStepsNamed = 10

// warningsOfNotUndone returns a sentence for each of the first flows.
func warningsOfNotUndone(flows []model.FlowNotUndone) (all []string) {
	for _, f := range flows[:min(len(flows), mostLeftAlone)] {
		var steps []string
		for _, step := range f.Steps[:min(len(f.Steps), maxStepsNamed)] {
			steps = append(steps, fmt.Sprintf("%q", step))
		}
		if len(f.Steps) > maxStepsNamed {
			steps = append(steps, "and more")
		}
		all = append(all, fmt.Sprintf("The flow %q with the id %q (%s) ends with %s not undone: %s.",
			f.Flow, f.ID, f.Subject, wording.Plural(len(f.Steps), "step"), strings.Join(steps, ", ")))
	}
	if len(flows) > mostLeftAlone {
		all = append(all, fmt.Sprintf("These are the first %d of %d flows with steps that are not undone. "+
			"NotUndone in the result has all, and so has the command's output with -json.", mostLeftAlone, len(flows)))
	}
	return all
}

// warningsOfDistant returns a sentence for each of the first records that are owed, and that the erasure ends.
func warningsOfDistant(subjects []countersign.Subject) (all []string) {
	subjects = slices.Compact(slices.Sorted(slices.Values(subjects)))
	for _, subject := range subjects[:min(len(subjects), mostLeftAlone)] {
		all = append(all, fmt.Sprintf("An undo or a clean-up has caused %s. It is not due for over a week, so the erasure ends it.", subject))
	}
	return all
}

const (
	obstacleUndoing = "It is a flow that is cancelled or being undone, or a child of one, so the erasure does not end it. Wait until it has ended. " +
		"If an undo is stuck, fix the cause and retry the flow. Or settle it by hand, and end the flow without undoing: countersign cancel -without-undo."

	obstacleOwedJob = "An undo or a clean-up has caused it. It may be a refund, so the erasure does not cancel it. Wait until it has ended. " +
		"If it is stuck, fix the cause and retry it. Or settle it by hand, and cancel it: a flow needs countersign cancel -without-undo."
	obstacleOwedMessage = "An undo or a clean-up has caused it. It may be a refund, so the erasure does not discard it. " +
		"Wait until a relay has published it. If it keeps failing, settle it by hand, and skip it."
)
