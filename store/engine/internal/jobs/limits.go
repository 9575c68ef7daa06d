package jobs

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

var (
	// The key is locked too, because its limit may have no row yet.
	lockLimitKey  = table.With(limits.KeyByName, table.Locked)
	setConfigured = table.Setting(&schema.LimitKeyTable.Table, "rate_at configured")
)

// ConfigureLimitKey implements [occurrence.LimitConfigurer].
func (q *Queues) ConfigureLimitKey(ctx context.Context, req occurrence.ConfigureLimitKey) error {
	if err := q.check(ctx, req.Check()); err != nil {
		return err
	}
	hasEventStore := req.EventStore != ""
	req.EventStore = cmp.Or(req.EventStore, countersign.DefaultScope().EventStore)
	notice := jobqueue.Notice(req.EventStore)
	err := q.change(ctx, "configure", func(ctx context.Context, tx driver.Tx) error {
		limit := limits.LockToChange(req.EventStore, req.Limit)
		if err := tx.Read(ctx, &limit.Read); err != nil {
			return err
		}
		if !hasEventStore && limit.Found.Len() == 0 {
			if err := limits.CheckNotElsewhere(ctx, tx, req.Limit); err != nil {
				return err
			}
		}
		row := schema.LimitKeyRow{EventStore: req.EventStore, Limit: req.Limit, Key: req.Key}
		stored := table.Find(lockLimitKey, row)
		if err := tx.Read(ctx, &stored.Read); err != nil {
			return err
		}
		for found := range stored.Each {
			row = found
		}
		values := limitValuesOf(req).Encode()
		if values == row.Configured {
			return nil
		}
		row.Configured = values
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		for defined := range limit.Each {
			row.RateAt = fittedRate(row, defined, now)
		}
		tx.Notify(notice)
		switch {
		case stored.Found.Len() == 0:
			return tx.Write(ctx, table.Insert(schema.LimitKeyTable, row).Write)
		case row.Configured == "" && row.Override == "" && row.UsedAt.IsZero(): // without workers, no claim would delete it
			return tx.Write(ctx, table.Delete(schema.LimitKeyTable, row).Write)
		}
		return tx.Write(ctx, table.Update(schema.LimitKeyTable, setConfigured, row).Write)
	})
	if err == nil {
		q.changed(notice)
	}
	return err
}

// limitValuesOf returns the values that a request sets.
func limitValuesOf(req occurrence.ConfigureLimitKey) (values schema.LimitValues) {
	if req.Concurrency != 0 {
		values.Concurrency = &req.Concurrency
	}
	if req.RateLimit != (occurrence.RateLimit{}) {
		values.RateLimit = &req.RateLimit
	}
	return values
}

// fittedRate returns the column rate_at of a key whose values have changed, so that it does not go on waiting by the old rate.
func fittedRate(key schema.LimitKeyRow, limit schema.LimitRow, now time.Time) time.Time {
	bucket := queuerules.Bucket{Limit: key.Options(limit).RateLimit, FullAt: key.RateAt}
	return bucket.Fit(eventrules.Microseconds(now))
}

var (
	setLimitOverride = table.Setting(&schema.LimitTable.Table, "overridden")
	setKeyOverride   = table.Setting(&schema.LimitKeyTable.Table, "rate_at paused_until overridden")
)

// ChangeNamedLimit implements [inspect.Port].
func ChangeNamedLimit(ctx context.Context, q *Queues, req inspect.ChangeNamedLimit) (found bool, err error) {
	if err := q.check(ctx, nil); err != nil {
		return false, err
	}
	notice := jobqueue.Notice(req.EventStore)
	err = q.change(ctx, "configure", func(ctx context.Context, tx driver.Tx) error {
		locked, err := lockLimitAndKey(ctx, tx, req.LimitAddress)
		found = locked != nil
		if !found {
			return err
		}
		now, err := tx.Now(ctx)
		if err != nil {
			return err
		}
		d, err := req.Decide(limits.NamedLimitOf(locked.limit), limits.LimitKeyOf(locked.key, now))
		if err != nil || d.Act.Action == "" {
			return err
		}
		tx.Notify(notice)
		act := acts.Record(now, d.Act.Operator, d.Act.Reason, d.Act.Action, d.Act.Subject)
		return tx.Write(ctx, append(locked.apply(d, req.HasKey, now), act)...)
	})
	if err == nil {
		q.changed(notice)
	}
	return found, err
}

// A lockedLimit is a limit with one of its keys.
type lockedLimit struct {
	limit       schema.LimitRow
	key         schema.LimitKeyRow
	isKeyStored bool
}

// lockLimitAndKey returns nil if there is no such limit.
func lockLimitAndKey(ctx context.Context, tx driver.Tx, a inspect.LimitAddress) (*lockedLimit, error) {
	limit := limits.LockToChange(a.EventStore, a.Name)
	if err := tx.Read(ctx, &limit.Read); err != nil || limit.Found.Len() == 0 {
		return nil, err
	}
	locked := &lockedLimit{limit: limit.Row(0), key: schema.LimitKeyRow{EventStore: a.EventStore, Limit: a.Name, Key: a.Key}}
	key := table.Find(lockLimitKey, locked.key)
	if err := tx.Read(ctx, &key.Read); err != nil {
		return nil, err
	}
	for row := range key.Each {
		locked.key = row
		locked.isKeyStored = true
	}
	return locked, nil
}

// apply returns the writes of a decision. A new rate of a whole limit is fitted to its other keys when they are read.
func (l *lockedLimit) apply(d inspect.LimitDecision, isOfKey bool, now time.Time) (writes []driver.Write) {
	switch override := schema.LimitValues(d.Override).Encode(); {
	case d.EndsPause:
		l.key.PausedUntil = time.Time{}
	case isOfKey:
		l.key.Override = override
	default:
		l.limit.Override = override
		writes = append(writes, table.Update(schema.LimitTable, setLimitOverride, l.limit).Write)
	}
	l.key.RateAt = fittedRate(l.key, l.limit, now)
	isEmpty := l.key.Configured == "" && l.key.Override == "" && l.key.UsedAt.IsZero()
	switch {
	case l.isKeyStored && isEmpty:
		return append(writes, table.Delete(schema.LimitKeyTable, l.key).Write)
	case l.isKeyStored:
		return append(writes, table.Update(schema.LimitKeyTable, setKeyOverride, l.key).Write)
	case !isEmpty:
		return append(writes, table.Insert(schema.LimitKeyTable, l.key).Write)
	}
	return writes
}

var throttledJob = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase at idempotency_id epoch worker limit_key"))

// PauseLimit is the first half of a release that throttles a limit. A flow makes the second half itself.
func PauseLimit(ctx context.Context, q *Queues, req occurrence.ReleaseOccurrence) error {
	if err := q.check(ctx, req.Check()); err != nil {
		return err
	}
	req.Scope = queueOf(req.Scope)
	return q.throttle(ctx, req)
}

// throttle pauses the limit that a release names. It comes before the release, so that no other job takes the place in between. If the
// lease does not hold, it pauses nothing, and the release says why.
func (q *Queues) throttle(ctx context.Context, req occurrence.ReleaseOccurrence) error {
	return q.change(ctx, "release", func(ctx context.Context, tx driver.Tx) error {
		job, exists, err := readThrottled(ctx, tx, req)
		if err != nil || !exists {
			return err
		}
		item := job.ToItem(req.Scope)
		_, lost := queuerules.DecideRenew(item, occurrence.RenewLease{Lease: req.Lease}, item.LeaseUntil)
		isForged := req.Lease.WithoutFlows.IsSet() && flows.IsFlow(item)
		if lost != nil || isForged { //nolint:nilerr // the release returns it
			return nil
		}
		return limits.Pause(ctx, tx, job, req.Scope, req.Throttles, req.Delay, req.WithinQueue.IsSet())
	})
}

func readThrottled(ctx context.Context, tx driver.Reader, req occurrence.ReleaseOccurrence) (job schema.OccurrenceRow, exists bool, err error) {
	queue := table.Find(schema.QueueByScope, schema.QueueRow{Scope: req.Scope})
	if err := tx.Read(ctx, &queue.Read); err != nil || queue.Found.Len() == 0 {
		return job, false, err
	}
	id := table.Find(jobqueue.NumberByID, schema.IDRow{Queue: queue.Row(0).Key, ID: schema.IDOf(req.Lease.ID)})
	if err := tx.Read(ctx, &id.Read); err != nil || id.Found.Len() == 0 {
		return job, false, err
	}
	found := table.Find(throttledJob, schema.OccurrenceRowAt(id.Row(0).Queue, id.Row(0).Number))
	if err := tx.Read(ctx, &found.Read); err != nil || found.Found.Len() == 0 {
		return job, false, err
	}
	return found.Row(0), true, nil
}
