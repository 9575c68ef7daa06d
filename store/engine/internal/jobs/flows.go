package jobs

import (
	"context"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
)

// The job of a flow takes the requests of all jobs. This file has what is different for it.

var errFlowNotEnded = &countersign.MalformedError{Field: "job", Reason: "is a flow, which only its handler from package flow can complete"}

func (q *Queues) noteFlowStart(record occurrence.Record, result occurrence.Recorded) {
	if jobstep.IsFlow(record.Trigger) && !result.AlreadyRecorded {
		q.cache.FlowEnds.NoteStart(result.ID)
	}
}

// decideWake lets an operator who runs a held flow now retry it. Otherwise it would only be held again.
func decideWake(i queuerules.Item, req occurrence.WakeOccurrence, now time.Time) (queuerules.Decision, error) {
	if isHeldFlow(i) {
		return queuerules.DecideRetry(i, occurrence.RetryQuarantined(req), now)
	}
	return queuerules.DecideWake(i, now)
}

func isHeldFlow(i queuerules.Item) bool {
	return flows.IsFlow(i) && i.State == occurrence.Waiting && !i.HeldSince.IsZero()
}

// noteFlowChange follows a request that has changed a job. before is the job as it was.
func (b *queueBatch) noteFlowChange(op string, before queuerules.Item) {
	if !flows.IsFlow(before) {
		return
	}
	switch {
	case op == "cancel":
		b.flowChanges = append(b.flowChanges, flows.Change{Job: before, Kind: flows.Aborted})
	case op == "retry", op == "run" && isHeldFlow(before):
		b.flowChanges = append(b.flowChanges, flows.Change{Job: before, Kind: flows.Retried})
	case op == "run":
		b.flowChanges = append(b.flowChanges, flows.Change{Job: before, Kind: flows.Woken})
	}
}

// tellFlows follows the write of a batch.
func (b *queueBatch) tellFlows(ctx context.Context, tx driver.Tx) error {
	return flows.Follow(ctx, tx, b.rows, b.flowChanges)
}
