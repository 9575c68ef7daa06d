package jobs

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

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
