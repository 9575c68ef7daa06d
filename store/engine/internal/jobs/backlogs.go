package jobs

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/port/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// backlogs implements [jobhost.Backlogs] for the scope and the triggers of a claim.
type backlogs struct {
	queues  *Queues
	request occurrence.ClaimOccurrences
}

// Find implements [jobhost.Backlogs]. Like a claim, it reads no idle trigger of a large scope.
func (b backlogs) Find(ctx context.Context) ([]jobhost.Backlog, error) {
	q := b.queues
	state := q.cache.scopes.of(b.request.Scope)
	view, err := q.readSmallScope(ctx, state, func(queueView) []*driver.Read { return nil })
	if err != nil {
		return nil, err
	}
	if view.isLarge() {
		view, err = b.readDueTriggers(ctx, state, view)
		if err != nil {
			return nil, err
		}
	}
	var tallies []*tally
	for _, row := range view.queueTriggers {
		if wantsTrigger(b.request, row.Trigger) {
			tallies = append(tallies, &tally{QueueTriggerRow: row})
		}
	}
	now, err := q.db.Now(ctx)
	if err != nil {
		return nil, err
	}
	tallies, err = withDueJobs(ctx, q.db, tallies, now)
	if err != nil {
		return nil, err
	}
	if err := countJobs(ctx, q.db, tallies, []schema.Phase{schema.Ready, schema.Delayed}, now); err != nil {
		return nil, err
	}
	compensated, err := readCompensated(ctx, q.db, tallies)
	if err != nil {
		return nil, err
	}
	var all []jobhost.Backlog
	for _, t := range tallies {
		due := t.counts[schema.Ready] + t.counts[schema.Delayed] - t.later
		if due == 0 {
			continue
		}
		backlog := jobhost.Backlog{Scope: view.scopes[t.Queue], Trigger: t.Trigger, Jobs: min(due, occurrence.MaxCount)}
		limiting := t.QueueTriggerRow
		if row := compensated[compensatedKey(t.Key())]; row.RateLimit.Count > 0 {
			limiting = row
		}
		if limiting.RateLimit.Count > 0 && limiting.Paused.At.IsZero() && t.Paused.At.IsZero() {
			_, backlog.Wait = limiting.Bucket().Tokens(now)
			backlog.NextAt = now.Add(backlog.Wait).UTC()
		}
		all = append(all, backlog)
	}
	return all, nil
}

// readCompensated returns the triggers whose rate limits also hold for some of these, because they are their compensations.
func readCompensated(ctx context.Context, db driver.Reader, tallies []*tally) (map[schema.QueueTriggerKey]schema.QueueTriggerRow, error) {
	read := queueTriggerByID.Find()
	for _, t := range tallies {
		if key := compensatedKey(t.Key()); key != t.Key() {
			read.Add(schema.QueueTriggerRow{Queue: key.Queue, Trigger: key.Trigger})
		}
	}
	if read.LookUps.Len() == 0 {
		return nil, nil
	}
	if err := db.Read(ctx, &read.Read); err != nil {
		return nil, err
	}
	rows := map[schema.QueueTriggerKey]schema.QueueTriggerRow{}
	for row := range read.Each {
		rows[row.Key()] = row
	}
	return rows, nil
}

// readDueTriggers returns the triggers of a large scope that the wake index has due jobs of.
func (b backlogs) readDueTriggers(ctx context.Context, state *scopeState, large queueView) (queueView, error) {
	now, err := b.queues.db.Now(ctx)
	if err != nil {
		return queueView{}, err
	}
	var keys []schema.QueueTriggerKey
	for scan := newWakeScan(b.queues, b.request, state, large, now); !scan.isDone(); {
		more, err := scan.nextKeys(ctx)
		if err != nil {
			return queueView{}, err
		}
		keys = append(keys, more...)
	}
	slices.SortFunc(keys, schema.QueueTriggerKey.Compare)
	return b.queues.readView(ctx, b.request.Scope, slices.Compact(keys))
}

// withDueJobs leaves out the triggers whose waiting jobs are all for later, so that those are not counted.
func withDueJobs(ctx context.Context, db driver.Reader, tallies []*tally, now time.Time) ([]*tally, error) {
	heads := firstInPhase.Find()
	heads.Limit = 1
	var none floors
	for _, t := range tallies {
		heads.Add(none.lookUp(t.QueueTriggerRow, schema.Ready))
		heads.Add(none.lookUp(t.QueueTriggerRow, schema.Delayed))
	}
	if err := db.Read(ctx, &heads.Read); err != nil {
		return nil, err
	}
	isDue := map[schema.QueueTriggerKey]bool{}
	for row := range heads.Each {
		if row.Phase == schema.Ready || row.IsDue(now) {
			isDue[row.QueueTrigger()] = true
		}
	}
	return slices.DeleteFunc(tallies, func(t *tally) bool { return !isDue[t.Key()] }), nil
}
