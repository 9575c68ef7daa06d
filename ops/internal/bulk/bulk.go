package ops

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/selection"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
)

// doOne carries out a decision about a record that was seen. It returns the record as it was before.
func (l *look) doOne(ctx context.Context, d Decision, seen Item) (Item, error) {
	if err := l.locate(ctx, seen); err != nil {
		return seen, err
	}
	now, err := l.read(ctx, seen.Subject)
	switch {
	case err != nil:
		return seen, err
	case d.Action == Run && hasNoDelayLeft(seen, now, l.now):
		return now, &notOfferedError{Run, Item{Note: "Its next attempt is due or under way already, so there is no delay to end."}}
	case hasChanged(d.Action, seen, now):
		return now, &ChangedError{Subject: seen.Subject}
	case !slices.Contains(now.Actions, d.Action) && d.Action != GiveOutcome && d.Action != Dismiss: // only the history knows about these
		return now, &notOfferedError{d.Action, now}
	}
	d.Subject = seen.Subject
	d.Seen = now.Seen
	return now, l.do(ctx, d, nil)
}

// hasChanged reports whether a record is no longer what the operator has chosen.
func hasChanged(action Action, seen, now Item) bool {
	hasOtherState := now.Seen == "" && seen.State != "" && now.State != seen.State
	return !selection.IsAsSeen(string(action), seen.Seen, now.Seen) || hasOtherState || hasOtherWait(jobwait.Wait(seen.Wait), jobwait.Wait(now.Wait))
}

// hasNoDelayLeft reports whether a record that was seen in the delay after a failure has come to its next attempt, and is otherwise the same.
func hasNoDelayLeft(seen, now Item, at time.Time) bool {
	if seen.Seen == seenOfDelayedEffect() {
		return now.State == statePending && now.Attempts > 0 && now.Wait == ""
	}
	isRunning := now.State == string(occurrence.InProgress)
	isDue := now.Wait == string(jobwait.Retrying) && !now.Due.After(at)
	return (isRunning || isDue) && selection.IsAsSeen(string(Run), seen.Seen, now.Seen)
}

// hasOtherWait ignores what only other jobs have changed, because the action itself does that: when it cancels the first job of an
// order key, the second one moves up. A rate limit comes and goes with each job that begins.
func hasOtherWait(seen, now jobwait.Wait) bool {
	isReady := func(w jobwait.Wait) bool { return w == jobwait.Due || w == jobwait.RateLimited }
	if seen == "" || seen == jobwait.Ordered || (isReady(seen) && isReady(now)) {
		return false
	}
	return now != seen
}

// locate finds the queue of a job that [List] has returned, without a search in all queues. Its id is a hash of what the item shows.
func (l *look) locate(ctx context.Context, i Item) error {
	idempotencyID, isJob := strings.CutPrefix(i.Title, inspect.Label(i.Name)+" ")
	if !isJob {
		return nil
	}
	scopes, err := l.scopes(ctx)
	for _, scope := range scopes {
		if scope.Namespace != i.Tenant {
			continue
		}
		id := occurrence.ID(scope, i.Name, idempotencyID)
		if jobSubject(id) == i.Subject {
			l.places[id] = occurrence.ReadOccurrence{Scope: scope, ID: id}
		}
	}
	return err
}
