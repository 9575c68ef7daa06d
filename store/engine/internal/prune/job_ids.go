package prune

import (
	"context"
	"encoding/json"
	"math"
	"time"

	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/engine/internal/jobs/jobprune"
)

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
	after := jobprune.SweepPosition{Queue: p.next.Key, Trigger: p.next.Name}
	_ = json.Unmarshal([]byte(p.next.Second), &after) // it is empty at first
	step, err := jobprune.DeleteIDs(ctx, p.handle, after, p.cut(p.policy.JobIDs), p.limit(prunedAtOnce))
	p.pruned.JobIDs += step.Deleted
	text, _ := json.Marshal(step.Next) // numbers can always be encoded
	p.next.Key = step.Next.Queue
	p.next.Name = step.Next.Trigger
	p.next.Second = string(text)
	return step.End, err
}
