package flows

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/acts"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Each transaction that ends a flow with unread signals writes a [flowstore.UnreadEntry], and its request tells a [Reporter]. A dismissal,
// pruning and erasure delete the entry.

// UnreadEntry returns a receipt with nothing but the key of a flow's entry.
func UnreadEntry(job queuerules.Item) receipt.Receipt {
	return receipt.Receipt{Key: flowstore.UnreadKey(job.Scope, job.Trigger, job.Number, job.ID)}
}

func (f *openFlow) newUnreadEntry(now time.Time) receipt.Receipt {
	entry, _ := newReceipt(UnreadEntry(f.job).Key, f.job.Epoch, now, &flowstore.UnreadEntry{Signals: f.newUnread}) // a number can always be encoded
	return entry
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
	if len(signals) == 0 {
		return
	}
	b.hasWrites = true
	f.newUnread = len(signals)
	b.unread = append(b.unread, Report{job: f.job, signals: signals})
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

func (d *dismiss) ask(b *batch) { b.open(d.Flow.Scope, d.job, 0).asksAll = true }

func (d *dismiss) decide(b *batch) error {
	f := b.byID[d.job]
	switch {
	case !f.exists():
		return unknown(d.Flow)
	case f.isUnfinished():
		return d.nothingUnread("it has not ended, so it can still take its signals")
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
	b.changeHead(f).Dismissed = &flowstore.Dismissal{Operator: d.Operator, Reason: d.Reason, At: b.now}
	f.isDismissed = true
	b.acts = append(b.acts, acts.Record(b.now, d.Operator, d.Reason, "dismiss", countersign.NewSubject(countersign.JobSubject, f.id)))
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
