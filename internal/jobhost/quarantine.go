package jobhost

import (
	"log/slog"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/meta"
)

// A Quarantine is a job that has just been quarantined.
type Quarantine struct {
	Scope                      countersign.Scope
	ID, Trigger, IdempotencyID string
	Attempt                    int
	Reason                     string // empty if it must not be logged
	IsGivenUp                  bool   // another job compensates for it, so it can't be retried

	Meta meta.Values // zero if the logger adds them
}

// Log tells the operators. All quarantines are logged here, so that one alert finds them.
func (q Quarantine) Log(log *slog.Logger) {
	subject := countersign.NewSubject(countersign.JobSubject, q.ID)
	log = WithTenant(log, q.Scope).With("subject", subject, "trigger", q.Trigger, "idempotency_id", q.IdempotencyID, "attempt", q.Attempt, meta.Attr(q.Meta))
	if q.Reason != "" {
		log = log.With("error", q.Reason)
	}
	if q.IsGivenUp {
		log.Error("worker: a job is quarantined, and its OnGiveUp handler takes over: check the outcome, then cancel the job in the console or with `countersign cancel`")
		return
	}
	log.Error("worker: a job is quarantined, and will not run again by itself: fix the cause, then retry or cancel it in the console or with `countersign retry` or `countersign cancel`")
}

// WithTenant returns the logger for lines about the jobs of a queue. It names the tenant, if the queue has one, because
// a job's own id is unique only there.
func WithTenant(log *slog.Logger, queue countersign.Scope) *slog.Logger {
	if !datasubject.IsTenant(queue.Namespace) {
		return log
	}
	return log.With("tenant", queue.Namespace)
}
