package verify

import (
	"time"

	"github.com/countersign/countersign/store/engine/internal/schema"
)

// commits compares an owner's commits with its inbox: each commit has a record, unless retention may have deleted it. A commit of
// several events shows only by their common time, so the count can be too low, and never too high.
type commits struct {
	lastAt   time.Time // of the last record of the history or the snapshot
	count    uint64    // of those after the owner's PrunedThrough
	messages uint64    // the inbox records of the same time
	hasLast  bool      // one of them is that of the owner's position
}

// prunedUntil returns the time up to which commits can lack their records. An operator may have lowered the owner's own mark.
func (c *ownerCheck) prunedUntil() time.Time {
	if !c.PrunedThrough.IsZero() && c.loweredFrom.After(c.PrunedThrough) {
		return c.loweredFrom
	}
	return c.PrunedThrough
}

func (c *ownerCheck) noteCommit(r *schema.RecordRow) {
	if r.Position > c.Position {
		return
	}
	if !r.CommittedAt.Equal(c.commits.lastAt) && r.CommittedAt.After(c.prunedUntil()) {
		c.commits.count++
	}
	c.commits.lastAt = r.CommittedAt
}

func (c *ownerCheck) noteMessage(r *schema.InboxRow) {
	if r.CommittedThrough <= c.Position && r.CommittedAt.After(c.prunedUntil()) {
		c.commits.messages++
	}
	c.commits.hasLast = c.commits.hasLast || r.CommittedThrough == c.Position
}

// messages checks that no inbox record is missing.
func (c *ownerCheck) messages() {
	if c.IsReserved() {
		return
	}
	if c.isSnapshot && c.PrunedThrough.IsZero() {
		c.commits.count = c.Position
	}
	lacksLast := !c.commits.hasLast && c.commits.lastAt.After(c.prunedUntil()) && c.commits.count > 0
	if c.commits.messages < c.commits.count || lacksLast {
		// With the horizon in the text, pruning at the same time does not give the same suspect twice.
		horizon := "none were pruned"
		if !c.PrunedThrough.IsZero() {
			horizon = "only those until " + c.prunedUntil().Format(time.RFC3339Nano) + " were pruned"
		}
		c.wrong("inbox_missing", "", "some commits have no inbox record, and %s: their messages would be handled again", horizon)
	}
}
