package deferred

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/handlertx"
)

// A Rerun tells whether a handler could run again. If it could not, its requests must not defer: a changed trigger or a repeated id
// would fail the call, and the handler would never get the error that says why.
type Rerun struct {
	isLastRun func() bool // can be nil
	latest    time.Time   // for a deferred insert; zero without a deadline
}

// defersUntil is the part of its time after which a handler no longer defers. The rest is for finishing the run, and for another.
const defersUntil = 10

// NewRerun returns that of a handler which begins now. ctx is the context of its transaction.
func NewRerun(ctx context.Context) Rerun {
	r := Rerun{isLastRun: handlertx.CallerOf(ctx).IsLastRun}
	if deadline, ok := ctx.Deadline(); ok {
		r.latest = time.Now().Add(time.Until(deadline) / defersUntil)
	}
	return r
}

// IsPossible reports whether the caller can repeat the handler, and is likely to have the time.
func (r Rerun) IsPossible() bool {
	if r.isLastRun != nil && r.isLastRun() {
		return false
	}
	return r.latest.IsZero() || time.Now().Before(r.latest)
}
