package relay

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign/internal/errtext"
	"github.com/countersign/countersign/internal/reserved"
	"github.com/countersign/countersign/internal/runner"
)

// databasePause is how long an owner waits after the database has refused a transaction.
const databasePause = time.Second

// settle has the results and the failure stored, which ends the task. It does not wait for that. failed is nil if
// failure is.
func (t *task) settle(failed *Publication, failure error) {
	t.outcome = t.request()
	req := &t.outcome
	_, busy := errors.AsType[*databaseError](failure)
	hasLimit := t.o.AttemptLimit > 0 && !reserved.IsOwner(t.Owner)
	switch {
	case failure == nil:
	case busy:
		t.logOf(failed.Effect.ID).Warn("relay: a transaction has failed", "error", failure)
		_ = runner.Sleep(t.ctx, databasePause)
		req.Interrupted = failed.Effect.ID
	case t.hasOutlastedCall(failed) && !hasLimit: // with a limit, short calls alone could park a healthy effect
		t.fail(req, failed, fmt.Errorf("it was cut off at the deadline of Service.RunDue: %w", failure))
	case t.ctx.Err() != nil: // the publisher is not to blame
		req.Interrupted = failed.Effect.ID
	default:
		req.Park = runner.IsNever(failure) || hasLimit && failed.Attempt >= t.o.AttemptLimit
		t.fail(req, failed, failure)
	}
	if req.Park {
		req.Logger = t.logContext.Bind(t.o.Logger)
	}
	t.settling.add(t)
}

// fail makes req count a failed attempt, and logs that.
func (t *task) fail(req *SettleEffects, failed *Publication, failure error) {
	req.Failed = failed.Effect.ID
	req.Error = cmp.Or(errtext.WithoutURLSecrets(failure), "an error without a text")
	req.RetryAfter = retryAfter(failure)
	t.logOf(req.Failed).Warn("relay: a publication has failed", "attempt", failed.Attempt, "parked", req.Park, "error", req.Error)
}

// hasOutlastedCall reports whether the deadline of a drain has cut off a publication that had the whole call. The next
// call would cut it off again, before its Timeout can end it. A publication that began later only shows that there is
// a backlog.
func (t *task) hasOutlastedCall(p *Publication) bool {
	return t.part != nil && t.part.IsOutOfTime() && t.isOfFirstClaim && p.ID == t.Publications[0].ID
}
