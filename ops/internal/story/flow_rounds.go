package story

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops/internal/record"
	"github.com/countersign/countersign/ops/model"
)

// This file is about the ended rounds of a flow. The store has the steps of the previous round, and of older ones only the children.

// These keep the current round in view, however many have ended.
const (
	mostStepsOfPrevious   = 40
	mostOlderChildren     = 10
	mostJobsOfEnded       = 10    // that they have recorded, and that have ended too
	mostUnfinishedOfEnded = 1_000 // children that are read for the verdict
	mostCommitsOfPrevious = 5     // before which the story looks for the jobs that they have recorded
)

// endedRounds are the steps of ended rounds that a story shows, in the order of the history.
type endedRounds struct {
	previous      []flowstore.Step
	olderChildren []flowstore.Step
	leftOut       int
}

// chooseEnded returns the last steps of the ended rounds, or all of them.
func (h *history) chooseEnded(wantsAll bool) (e endedRounds) {
	for _, s := range h.Earlier {
		switch {
		case s.Kind == flowstore.KindContinue:
		case s.Round == h.Round.Number-1:
			e.previous = append(e.previous, s)
		case s.Child != nil:
			e.olderChildren = append(e.olderChildren, s)
		}
	}
	if wantsAll {
		return e
	}
	shown := endedRounds{previous: lastOf(e.previous, mostStepsOfPrevious), olderChildren: lastOf(e.olderChildren, mostOlderChildren)}
	shown.leftOut = len(e.previous) + len(e.olderChildren) - len(shown.previous) - len(shown.olderChildren)
	return shown
}

func lastOf[T any](all []T, n int) []T { return all[max(len(all)-n, 0):] }

// childrenOfEnded returns the steps of ended rounds whose children a story reads, the newest first: those that it shows, and those that
// have not ended, because they can be stuck. isAll is false if there are more.
func (h *history) childrenOfEnded(shown endedRounds) (steps []flowstore.Step, isAll bool) {
	isShown := map[string]bool{}
	for _, s := range slices.Concat(shown.olderChildren, shown.previous) {
		isShown[s.Key()] = true
	}
	isAll = true
	unfinished := 0
	for _, s := range slices.Backward(h.Earlier) {
		switch {
		case s.Child == nil:
		case isShown[s.Key()]:
			steps = append(steps, s)
		case s.Outcome == nil && !s.Child.IsLost && unfinished < mostUnfinishedOfEnded:
			unfinished++
			steps = append(steps, s)
		default:
			isAll = false
		}
	}
	return steps, isAll
}

// chooseRecorded returns those of the jobs that a flow has recorded which its story tells: first the unfinished ones, because they can
// be stuck, and then those of the current round and the last of ended rounds.
func (t *teller) chooseRecorded(ctx context.Context, flow countersign.Subject, places []occurrence.ReadOccurrence, roundBegan time.Time) ([]occurrence.ReadOccurrence, error) {
	isKnown := map[string]bool{}
	places = slices.DeleteFunc(places, func(place occurrence.ReadOccurrence) bool {
		isRepeated := isKnown[place.ID] || t.told[record.JobSubject(place.ID)]
		isKnown[place.ID] = true
		return isRepeated
	})
	var jobs []occurrence.Occurrence
	for some := range slices.Chunk(places, record.MostOfOneRead) {
		found, err := t.Reader.FindJobsAt(ctx, some)
		if err != nil {
			return nil, err
		}
		for _, job := range found {
			jobs = append(jobs, occurrence.Occurrence{Scope: job.Scope, ID: job.ID, State: job.State, RecordedAt: job.RecordedAt}) // without payloads
		}
	}
	slices.SortStableFunc(jobs, func(a, b occurrence.Occurrence) int { return a.RecordedAt.Compare(b.RecordedAt) })
	var unfinished, current, older []occurrence.ReadOccurrence
	for _, job := range jobs {
		place := occurrence.ReadOccurrence{Scope: job.Scope, ID: job.ID}
		switch {
		case !record.HasEnded(job):
			unfinished = append(unfinished, place)
		case !job.RecordedAt.Before(roundBegan):
			current = append(current, place)
		default:
			older = append(older, place)
		}
	}
	if len(older) > mostJobsOfEnded {
		t.cut("Of the jobs that %s has recorded in earlier rounds, only the last and the unfinished ones are shown.", flow)
	}
	return slices.Concat(unfinished, current, lastOf(older, mostJobsOfEnded)), nil
}

func (h *history) hasRoundEnded(s flowstore.Step) bool { return s.Round < h.Round.Number }

// isEmptied reports whether a child's step has lost its outcome's content with the deletion of its round. It then looks like a success.
func (h *history) isEmptied(s flowstore.Step) bool {
	return h.hasRoundEnded(s) && s.Child != nil && s.HasSucceeded() && s.Outcome.Result == nil
}

// endOfChild says how the child of a step has ended, as far as its own job knows that.
func (h *history) endOfChild(s flowstore.Step) string {
	switch h.childItems[s.Key()].State {
	case string(occurrence.Completed):
		return stepDone
	case record.StateFailed, string(occurrence.Cancelled):
		return record.StateFailed
	}
	return record.StateEnded
}

// beginningOfRound returns the entry that divides a later round from the one before. For the first round, it has no time.
func (h *history) beginningOfRound() model.Entry {
	return model.Entry{At: h.Round.BeganAt, Subject: record.JobSubject(h.job.ID), Stage: stageJob, What: "continued", Detail: fmt.Sprintf("round %d begins", h.Round.Number)}
}

// isOvertaken reports whether an irreversible step has kept a cancellation from undoing the flow, which then has no further round.
func (h *history) isOvertaken() bool { return h.Overtaken != nil && h.IsIrreversible }
