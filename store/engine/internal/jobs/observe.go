package jobs

import (
	"cmp"
	"context"
	"iter"
	"time"

	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
)

// ObserveOccurrences implements [occurrence.Operations].
func (q *Queues) ObserveOccurrences(ctx context.Context, req occurrence.ObserveOccurrences) iter.Seq2[occurrence.Snapshot, error] {
	req.Scope = queueOf(req.Scope)
	return func(yield func(occurrence.Snapshot, error) bool) {
		if err := q.check(ctx, req.Check()); err != nil {
			yield(occurrence.Snapshot{}, err)
			return
		}
		for {
			woken, leave := q.shared.Signals.Listen(jobqueue.Notice(req.Scope.EventStore))
			s, next, err := q.snapshot(ctx, req)
			if err != nil {
				s = occurrence.Snapshot{}
			}
			if !yield(s, err) || err != nil {
				leave()
				return
			}
			err = q.shared.Pause(ctx, q.db, woken, min(next, cmp.Or(req.Period, time.Second), time.Second))
			leave()
			if err != nil {
				yield(occurrence.Snapshot{}, err)
				return
			}
		}
	}
}

// snapshot returns the unfinished occurrences, and how long it takes until another one is due.
func (q *Queues) snapshot(ctx context.Context, req occurrence.ObserveOccurrences) (s occurrence.Snapshot, next time.Duration, err error) {
	limit := cmp.Or(req.Limit, occurrence.DefaultPageLimit)
	s.Occurrences = []occurrence.Occurrence{}
	for _, state := range []occurrence.State{occurrence.InProgress, occurrence.Waiting} {
		if len(s.Occurrences) == limit {
			break
		}
		page, err := q.ListOccurrences(ctx, occurrence.ListOccurrences{Scope: req.Scope, State: state, Limit: limit - len(s.Occurrences)})
		if err != nil {
			return s, 0, err
		}
		s.Occurrences = append(s.Occurrences, page.Occurrences...)
	}
	now, err := q.db.Now(ctx)
	if err != nil {
		return s, 0, err
	}
	s.Now = eventrules.Microseconds(now)
	next = time.Hour
	for _, o := range s.Occurrences {
		if wait := max(o.DueAt.Sub(s.Now), o.LeaseUntil.Sub(s.Now)); wait > 0 {
			next = min(next, wait)
		}
	}
	return s, next, q.addReceipts(ctx, req.Scope, s.Occurrences)
}
