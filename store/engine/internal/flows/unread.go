package flows

import (
	"context"
	"log/slog"
	"slices"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobhost"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/meta"
	"github.com/countersign/countersign/internal/savepoint"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Each transaction that ends a flow with unread signals writes a [flowstore.UnreadEntry], and its request tells a [Reporter]. A dismissal,
// pruning and erasure delete the entry. A flow that goes on has an entry while it has overlooked signals.

// UnreadEntry returns a receipt with nothing but the key of a flow's entry.
func UnreadEntry(job queuerules.Item) receipt.Receipt {
	return receipt.Receipt{Key: flowstore.ListOfUnread.Key(job.Scope, job.Trigger, job.Number, job.ID)}
}

// unreadSignals returns the name of each unread signal. It needs the whole history, unless all stored signals were taken.
func (f *openFlow) unreadSignals() (names []string) {
	for _, signal := range f.knownHistory().Unread() {
		names = append(names, signal.Name)
	}
	return names
}

// listUnread follows the end of a flow's job.
func (b *batch) listUnread(f *openFlow) {
	signals := f.unreadSignals()
	if len(signals) > 0 {
		b.unread = append(b.unread, Report{job: f.job, signals: signals})
	}
	b.writeUnreadEntry(f, len(signals))
}

// overlookedSignals returns the overlooked signals that need attention. It needs the whole history.
func (f *openFlow) overlookedSignals() []flowstore.Signal {
	return slices.DeleteFunc(f.knownHistory().Overlooked(), func(s flowstore.Signal) bool { return s.MayBeUnread })
}

// listOverlooked follows a change of the overlooked signals of a flow that goes on.
func (b *batch) listOverlooked(f *openFlow) { b.writeUnreadEntry(f, len(f.overlookedSignals())) }

func (b *batch) writeUnreadEntry(f *openFlow, signals int) {
	switch {
	case signals > 0:
		putReceipt(b, f, UnreadEntry(f.job).Key, &flowstore.UnreadEntry{Signals: signals})
	case f.round.IsLater(): // else it has had no entry
		b.deleteReceipt(f, UnreadEntry(f.job).Key)
	}
}

// Dismiss implements [flowstore.Store].
func (s *flowStore) Dismiss(ctx context.Context, req flowstore.Dismiss) error {
	if err := txn.CheckCall(ctx, false, req.Flow.Check()); err != nil {
		return err
	}
	op := &dismiss{Dismiss: req, job: req.Flow.Job()}
	act := occurrence.CancelOccurrence{Scope: req.Flow.Scope, ID: op.job, Operator: req.Operator, Reason: req.Reason}
	if err := act.Check(); err != nil {
		return err
	}
	return s.execute(ctx, &request{operation: op, scope: req.Flow.Scope, job: op.job})
}

type dismiss struct {
	flowstore.Dismiss
	job string
}

func (d *dismiss) ask(b *batch) { b.openWithHistory(d.Flow.Scope, d.job, 0) }

func (d *dismiss) decide(b *batch) error {
	f := b.byID[d.job]
	switch {
	case !f.exists():
		return unknown(d.Flow)
	case f.isUnfinished():
		return d.dismissOverlooked(b, f)
	case f.isPruned || f.isBeingErased():
		return d.nothingUnread(reasonPruned)
	case f.head.Dismissed != nil:
		return nil
	case len(f.unreadSignals()) == 0:
		return d.nothingUnread("it has no unread signals")
	}
	if err := b.checkUsable(f); err != nil {
		return err
	}
	b.changeHead(f).Dismissed = d.record(b, f)
	return nil
}

// record takes the flow off the list, and writes the audit log.
func (d *dismiss) record(b *batch, f *openFlow) *flowstore.Dismissal {
	b.deleteReceipt(f, UnreadEntry(f.job).Key)
	b.acts = append(b.acts, acts.Record(b.now, d.Operator, d.Reason, "dismiss", countersign.NewSubject(countersign.JobSubject, f.id)))
	return &flowstore.Dismissal{Operator: d.Operator, Reason: d.Reason, At: b.now}
}

// dismissOverlooked deletes the overlooked signals of a flow that goes on. A run that has read one of them can't take it any more:
// see [flowstore.Update].TakesOverlooked.
func (d *dismiss) dismissOverlooked(b *batch, f *openFlow) error {
	overlooked := f.knownHistory().Overlooked()
	switch {
	case len(overlooked) == 0 && f.round.Dismissed != nil:
		return nil
	case len(overlooked) == 0:
		return d.nothingUnread("it has not ended, so it can still take its signals")
	}
	if err := b.checkUsable(f); err != nil {
		return err
	}
	wasFull := f.isFull()
	isDismissed := map[int]bool{}
	for _, signal := range overlooked {
		isDismissed[signal.Position] = true
	}
	b.deleteSignals(f, func(s flowstore.Signal) bool { return isDismissed[s.Position] })
	f.round.Spent += len(overlooked)
	f.round.Overlooked = nil
	f.round.Dismissed = d.record(b, f)
	putReceipt(b, f, f.key(jobstep.FlowRound, flowstore.HeadName), &f.round)
	head := b.changeHead(f)
	head.SignalBytes = bytesOf(f.signals)
	b.changeWarning(f, f.warning())
	b.touch(f)
	if wasFull && !f.job.HeldSince.IsZero() {
		b.wake(f)
	}
	return nil
}

func (d *dismiss) nothingUnread(reason string) error {
	return &flowstore.RefusedError{Flow: d.Flow, Problem: flowstore.NothingUnread, Reason: reason}
}

// isBeingErased reports whether an erasure has emptied a part of the history.
func (f *openFlow) isBeingErased() bool {
	for effect, r := range f.receipts {
		if kind, _, _ := jobstep.Parse(effect); kind.IsOfFlow() && len(r.Response) == 0 {
			return true
		}
	}
	return false
}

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
