package lease

import (
	"cmp"
	"context"

	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A remote worker refuses a reply that is too large, and each job in it would lose an attempt. So its claim leases only what fits.
//
// No index has the size of a job: it shows when the row is locked and read. So the claim takes its picks in parts, each about as
// many as would fit if they were like the last ones. A read's own limit on bytes would not do, because a driver can sort the
// look-ups of a lock, and MongoDB cuts the result only after it has arrived.
const (
	largestPart = 64 // bounds the memory if large jobs follow small ones

	// jobAllowance covers a job's ids, numbers and times, the fixed part of its lease token, and the names of its fields in JSON.
	jobAllowance = 1 << 10
	// copiesOfName is how often a name counts. It can be escaped, and be in the lease token or the trace headers too.
	copiesOfName = 3
)

// takeInParts is [claim.take] for any number of picks.
func (c *claim) takeInParts(ctx context.Context, tx driver.Tx, picks []queuerules.Pick) (hasSkipped bool, err error) {
	if c.Remote == nil {
		return c.take(ctx, tx, picks)
	}
	for len(picks) > 0 && !c.isFull {
		n := min(len(picks), c.sizeOfPart())
		skipped, err := c.take(ctx, tx, picks[:n])
		if err != nil {
			return false, err
		}
		hasSkipped = hasSkipped || skipped
		picks = picks[n:]
	}
	return hasSkipped, nil
}

// sizeOfPart returns one job more than is likely to fit, because that one ends the claim.
func (c *claim) sizeOfPart() int {
	expected := cmp.Or(int(c.history.jobBytes.Load()), occurrence.MaxPayloadBytes)
	room := max(c.Remote.maxBytes-c.bytes, 0)
	return min(room/expected+1, largestPart)
}

// reserveBytes counts a job that is about to be leased, and reports whether it fits. The first one always does.
func (c *claim) reserveBytes(t *claimTrigger, job *schema.OccurrenceRow) bool {
	if c.Remote == nil {
		return true
	}
	names := driver.BytesOf(t.Scope.EventStore, t.Scope.Namespace, c.request.Worker,
		job.Trigger, job.IdempotencyID, job.OrderKey, job.LimitKey, string(job.Cause), job.TraceAndMeta)
	size := len(job.Payload) + copiesOfName*names + jobAllowance
	if len(c.claimed) > 0 && c.bytes+size > c.Remote.maxBytes {
		c.isFull = true
		return false
	}
	c.bytes += size
	return true
}
