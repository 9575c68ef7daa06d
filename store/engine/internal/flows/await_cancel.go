package flows

import (
	"context"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// cancelNotice says that a running flow was cancelled. As with [EndNotice], a sixteenth of all flows share one.
func cancelNotice(job string) string { return "cancelled flow\x1f" + job[:1] }

// AwaitCancellation implements [flowstore.Store].
func (s *flowStore) AwaitCancellation(ctx context.Context, flow flowstore.Ref) (flowstore.Cancellation, error) {
	h := s.handle
	look := func() ([]flowstore.Cancellation, time.Duration, error) {
		f := openFlow{scope: flow.Scope, id: flow.Job()}
		head := table.Find(receiptByKey, receipt.Receipt{Key: f.key(jobstep.FlowHead, flowstore.HeadName)})
		if err := h.DB.Read(ctx, &head.Read); err != nil {
			return nil, 0, err
		}
		for r := range head.Each {
			f.addReceipt(r)
		}
		if f.head.Cancel == nil || f.head.IsIrreversible {
			return nil, time.Hour, nil
		}
		return []flowstore.Cancellation{*f.head.Cancel}, 0, nil
	}
	for {
		found, err := txn.UntilFound(ctx, h.DB, h.Shared, cancelNotice(flow.Job()), time.Hour, look)
		switch {
		case err != nil:
			return flowstore.Cancellation{}, err
		case len(found) > 0:
			return found[0], nil
		}
	}
}
