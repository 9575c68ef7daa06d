package prune

import (
	"context"
	"encoding/json"
	"math"
	"strconv"
	"time"

	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/jobs/jobprune"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// sweptFlowsProperty is the time, in µs, up to which [pruning.leftChildren] has looked at the pruned flows. Their ids can stay for ever,
// so it must not read all of them in each pass.
const sweptFlowsProperty = "retention of children"

// A sweepCursor is what a sweep of pruned jobs keeps in a [passState].
type sweepCursor struct {
	jobprune.SweepPosition
	Cut     int64 `json:"cut,omitzero"` // of the first step, in µs
	HasSeen bool  `json:"seen,omitzero"`
}

func (p *pruning) loadSweep() (c sweepCursor) {
	_ = json.Unmarshal([]byte(p.next.Second), &c) // it is empty at first
	c.Queue = p.next.Key
	c.Trigger = p.next.Name
	return c
}

func (p *pruning) saveSweep(c sweepCursor) {
	text, _ := json.Marshal(c) // numbers can always be encoded
	p.next.Key = c.Queue
	p.next.Name = c.Trigger
	p.next.Second = string(text)
}

// periodOfIDs returns after how long the ids of jobs are deleted, or 0 for never. The greatest duration differs from 0 only in that it
// keeps the ids of ticks, too.
func periodOfIDs(p retention.Policy) time.Duration {
	if p.JobIDs == math.MaxInt64 {
		return 0
	}
	return p.JobIDs
}

// jobIDs deletes what is left of old pruned jobs.
func (p *pruning) jobIDs(ctx context.Context) (end bool, err error) {
	if periodOfIDs(p.policy) == 0 {
		return true, nil
	}
	step, err := jobprune.DeleteIDs(ctx, p.handle, p.loadSweep().SweepPosition, p.cut(p.policy.JobIDs), p.limit(prunedAtOnce))
	p.pruned.JobIDs += step.Deleted
	p.saveSweep(sweepCursor{SweepPosition: step.Next})
	return step.End, err
}

// leftChildren deletes the children of flows that an older release has pruned.
func (p *pruning) leftChildren(ctx context.Context) (end bool, err error) {
	if p.policy.Jobs == 0 {
		return true, nil
	}
	stored, err := txn.ReadProperty(ctx, p.db, schema.PropertyByName, sweptFlowsProperty)
	if err != nil {
		return false, err
	}
	cut := p.cut(p.policy.Jobs)
	cursor := p.loadSweep()
	if cursor.Cut == 0 {
		cursor.Cut = cut.UnixMicro()
	}
	step, err := jobprune.DeleteLeftChildren(ctx, p.handle, cursor.SweepPosition, p.sweptThrough(stored), cut, p.limit(prunedAtOnce))
	if err != nil {
		return false, err
	}
	cursor.SweepPosition = step.Next
	cursor.HasSeen = cursor.HasSeen || step.Seen > 0
	p.saveSweep(cursor)
	if !step.End || !cursor.HasSeen {
		return step.End, nil
	}
	return true, p.change(ctx, func(ctx context.Context, tx driver.Tx) error {
		before, err := txn.ReadProperty(ctx, tx, schema.LockProperty, sweptFlowsProperty)
		if err != nil {
			return err
		}
		through := max(p.sweptThrough(before), cursor.Cut)
		return txn.WriteProperty(ctx, tx, sweptFlowsProperty, before, strconv.FormatInt(through, 10))
	})
}

// sweptThrough decodes sweptFlowsProperty. A time from a clock that was ahead counts as none.
func (p *pruning) sweptThrough(stored string) int64 {
	through, err := strconv.ParseInt(stored, 10, 64)
	if err != nil || through > p.now.UnixMicro() {
		return math.MinInt64
	}
	return through
}
