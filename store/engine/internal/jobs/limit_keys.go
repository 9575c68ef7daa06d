package jobs

import (
	"cmp"
	"context"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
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
