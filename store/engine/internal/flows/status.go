package flows

import (
	"context"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// ReadStatus implements [flowstore.Store].
func (s *flowStore) ReadStatus(ctx context.Context, flow flowstore.Ref) (*flowstore.Status, error) {
	if err := txn.CheckCall(ctx, false, flow.Check()); err != nil {
		return nil, err
	}
	w := watched{ref: flow, openFlow: openFlow{scope: flow.Scope, id: flow.Job()}}
	if err := w.findJob(ctx, s.handle); err != nil {
		return nil, err
	}
	job := table.Find(phaseOfJob, schema.OccurrenceRowAt(w.queue, w.number))
	stored := table.Find(receiptByKey, receipt.Receipt{Key: w.key(jobstep.FlowStatus, flowstore.HeadName)})
	if err := s.handle.DB.Read(ctx, &job.Read, &stored.Read); err != nil {
		return nil, err
	}
	switch {
	case job.Found.Len() == 0:
		return nil, unknown(flow)
	case job.Row(0).Phase > schema.Pruned, stored.Found.Len() > 0 && len(stored.Row(0).Response) == 0:
		return nil, &flowstore.RefusedError{Flow: flow, Problem: flowstore.NoResult, Reason: reasonPruned}
	case stored.Found.Len() == 0:
		return nil, nil //nolint:nilnil // it is not set
	}
	status, err := flowstore.DecodeStatus(stored.Row(0))
	if err != nil {
		return nil, &store.UnusableError{Reason: "a flow's status can't be read", Err: err}
	}
	return &status, nil
}
