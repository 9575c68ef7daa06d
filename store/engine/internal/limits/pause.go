package limits

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	eventrules "github.com/countersign/countersign/eventlog/rules"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// Pause lets no job begin for a while in the key that a job has in a limit. job needs the columns trigger_id and limit_key. Call it before
// the job gives its place back, or in the same transaction. A limit that is not stored has nothing to pause. If withinQueue is set, and
// the limit is not per key or not one of the job's, the error is a [*jobhost.LimitScopeError].
func Pause(ctx context.Context, tx driver.Tx, job schema.OccurrenceRow, queue countersign.Scope, name string, delay time.Duration, withinQueue bool) error {
	b := NewBook(queue.EventStore)
	b.isEager = true
	kinds := b.FindTriggers([]string{job.Trigger})
	if err := b.readLimits(ctx, tx, LockLimit, []string{name}, []Key{{name, job.LimitKey}, {name, queue.Namespace}}, &kinds.Read); err != nil {
		return err
	}
	b.ApplyTriggers(kinds)
	limit, exists := b.limits[name]
	if !exists {
		return nil
	}
	if withinQueue && (!limit.PerKey || len(b.LimitsOf(job.Trigger)) == 0) {
		return &jobhost.LimitScopeError{Verb: "pause", Limit: name}
	}
	now, err := tx.Now(ctx)
	if err != nil {
		return err
	}
	now = eventrules.Microseconds(now)
	u := b.Use(KeyOf(limit, queue, job.LimitKey))
	until := eventrules.Microseconds(now.Add(min(delay, occurrence.MaxThrottle)))
	if !until.After(u.PausedUntil(now)) {
		return nil
	}
	u.Row.PausedUntil = until
	u.isChanged = true
	return tx.Write(ctx, writeUses([]*Use{u}, now)...)
}
