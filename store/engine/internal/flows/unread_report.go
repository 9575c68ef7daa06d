package flows

import (
	"context"
	"log/slog"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/internal/telemetry"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A Report says that a flow has ended with unread signals.
type Report struct {
	job      queuerules.Item
	signals  []string // the name of each one
	isLogged bool     // by the flow's worker

	frame *savepoint.Frame // of the once.In in which the flow has ended, or nil
}

// A Reporter logs and counts the reports of one handle, once they are committed. The zero value is ready for use.
type Reporter struct {
	mu      sync.Mutex
	pending []Report // of a user's transaction
}

// Add follows a request that has succeeded.
func (r *Reporter) Add(ctx context.Context, h *txn.Handle, reports []Report) {
	if len(reports) == 0 {
		return
	}
	if !h.Joined {
		publish(ctx, h, reports)
		return
	}
	frame := h.Port.Savepoints().Top()
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, report := range reports {
		report.frame = frame
		r.pending = append(r.pending, report)
	}
}

// Flush follows the commit of a user's transaction.
func (r *Reporter) Flush(h *txn.Handle) {
	r.mu.Lock()
	reports := r.pending
	r.pending = nil
	r.mu.Unlock()
	reports = slices.DeleteFunc(reports, func(report Report) bool { return report.frame.IsUndone() })
	publish(context.Background(), h, reports)
}

func publish(ctx context.Context, h *txn.Handle, reports []Report) {
	for _, report := range reports {
		job := report.job
		_, end := telemetry.Begin(ctx, h.Telemetry, countersign.Operation{Name: countersign.LeaveSignals, Kind: job.Trigger, ID: job.ID})
		end(false, nil)
		if !report.isLogged {
			log := slog.With("subject", countersign.NewSubject(countersign.JobSubject, job.ID), "trigger", job.Trigger, "idempotency_id", job.IdempotencyID)
			flowstore.LogUnread(jobhost.WithTenant(log, job.Scope).With(meta.Attr(job.Meta)), report.signals)
		}
	}
}
