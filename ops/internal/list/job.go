package ops

import (
	"cmp"
	"context"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/port/inspect"
	"github.com/countersign/countersign/occurrence"
)

// waitOf returns the reason that a state of a filter names, if it names one.
func waitOf(state occurrence.State) (wait jobwait.Wait, isWait bool) {
	wait = jobwait.Wait(state)
	return wait, slices.Contains(jobwait.All(), wait)
}

func jobParts(ctx context.Context, l *look, f Filter) ([]part, error) {
	scopes, trigger, err := queuesOf(ctx, l, f)
	if err != nil {
		return nil, err
	}
	req := inspect.ListJobs{Scopes: scopes, Trigger: trigger, Name: f.Name, State: cmp.Or(f.State, occurrence.Quarantined), Newest: f.Newest}
	if req.State != occurrence.Waiting && req.State != occurrence.InProgress {
		req.Since = f.Since
		req.Until = f.Until
	}
	held := inspect.ListJobs{Scopes: scopes, Trigger: trigger, Name: f.Name, State: occurrence.Waiting, Held: true}
	deadlocked := inspect.ListJobs{Scopes: scopes, Trigger: trigger, Name: f.Name, Deadlocked: true}
	unread := inspect.ListJobs{Scopes: scopes, Trigger: trigger, Name: f.Name, Unread: true}
	switch wait, isWait := waitOf(f.State); {
	case isWait && wait != jobwait.Held:
		byWait := inspect.ListJobs{Scopes: scopes, Trigger: trigger, Name: f.Name, State: occurrence.Waiting, Wait: wait}
		return []part{l.jobPart(countersign.JobSubject, byWait, f)}, nil
	case f.State == stateFailed:
		req.State = occurrence.Completed
		req.Flows = true
		return []part{l.jobPart(countersign.JobSubject, req, f).onlyIn(stateFailed)}, nil
	case f.State == stateHeld:
		return []part{l.jobPart(stateHeld, held, f)}, nil
	case f.State == stateDeadlocked:
		return []part{l.jobPart(stateDeadlocked, deadlocked, f)}, nil
	case f.State == stateUnread:
		return []part{l.jobPart(stateUnread, unread, f)}, nil
	case f.State == "" && !f.Newest:
		return []part{
			l.jobPart(countersign.JobSubject, req, f), l.jobPart(stateHeld, held, f), l.jobPart(stateDeadlocked, deadlocked, f), l.jobPart(stateUnread, unread, f),
		}, nil
	}
	return []part{l.jobPart(countersign.JobSubject, req, f)}, nil
}

func (l *look) jobPart(place string, req inspect.ListJobs, f Filter) part {
	return part{place, func(ctx context.Context, after string, limit int) ([]Item, string, error) {
		req.After = after
		req.Limit = limit
		page, err := l.reader.ListJobs(ctx, req)
		if err != nil {
			return nil, "", err
		}
		jobs := slices.DeleteFunc(page.Occurrences, func(o occurrence.Occurrence) bool {
			switch {
			case req.Wait == jobwait.Retrying: // only its item has the time, if an older release has failed it
				return false
			case req.Held:
				return !f.hasTime(o.HeldSince)
			case o.State == occurrence.Waiting, o.State == occurrence.InProgress:
				return !f.hasTime(o.RecordedAt)
			}
			return !f.hasTime(o.EndedAt)
		})
		items, err := l.jobItems(ctx, jobs)
		if req.Wait != "" { // a plain reader returns all waiting jobs, and with any other one a job can have moved on
			items = slices.DeleteFunc(items, func(i Item) bool { return i.Wait != string(req.Wait) })
		}
		if req.Wait == jobwait.Retrying {
			items = slices.DeleteFunc(items, func(i Item) bool { return !f.hasTime(i.Since) })
		}
		return items, page.Next, err
	}}
}
