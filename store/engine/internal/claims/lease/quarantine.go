package lease

import (
	"log/slog"

	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
)

// The result of a claim has no place for the jobs that it has quarantined. So the claim logs them for its worker.

// noteQuarantine remembers a job that the claim quarantines. job is as it was before. Its last error is left out, because the worker
// that met it has logged what it may.
func (c *claim) noteQuarantine(job queuerules.Item, needsGivingUp bool) {
	reason := "it has no attempts left"
	if job.State == occurrence.InProgress {
		reason = "the lease of its last attempt has ended: its worker has crashed, was killed, or could not reach the database"
	}
	c.quarantined = append(c.quarantined, jobhost.Quarantine{
		Scope: job.Scope, ID: job.ID, Trigger: job.Trigger, IdempotencyID: job.IdempotencyID, Attempt: job.Attempt,
		Reason: reason, IsGivenUp: needsGivingUp || !job.GivenUpAt.IsZero(), Meta: job.Meta,
	})
}

// logQuarantines follows the commit. log is nil if the claim does not come from one of our runners.
func (c *claim) logQuarantines(log *slog.Logger) {
	if log == nil {
		return
	}
	for _, q := range c.quarantined {
		q.Log(log)
	}
}
