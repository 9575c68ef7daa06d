package jobs

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine/internal/flows"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// The job of a flow takes the requests of all jobs. This file has what is different for it.

var errFlowNotEnded = &countersign.MalformedError{Field: "job", Reason: "is a flow, which only its handler from package flow can complete"}

var errFlowIsEmbedded = &countersign.MalformedError{Field: "job", Reason: "is a flow, which only a worker with access to the database can run"}

// refuseFlows returns a rule for a caller that must not use the lease of a flow.
func refuseFlows(rule func(queuerules.Item, occurrence.Settings, time.Time) (queuerules.Decision, error)) func(queuerules.Item, occurrence.Settings, time.Time) (queuerules.Decision, error) {
	return func(i queuerules.Item, s occurrence.Settings, now time.Time) (queuerules.Decision, error) {
		if flows.IsFlow(i) {
			return queuerules.Decision{}, errFlowIsEmbedded
		}
		return rule(i, s, now)
	}
}

// SignalFlow implements [occurrence.FlowController].
func (q *Queues) SignalFlow(ctx context.Context, req occurrence.SignalFlow) (isDuplicate bool, err error) {
	send := flowstore.SendOf(req)
	if err := q.check(ctx, send.Flow.Check()); err != nil {
		return false, err
	}
	return Flows(q).Send(ctx, send)
}

// CancelFlow implements [occurrence.FlowController].
func (q *Queues) CancelFlow(ctx context.Context, req occurrence.CancelFlow) error {
	cancel := flowstore.CancelOf(req)
	if err := q.check(ctx, cancel.Flow.Check()); err != nil {
		return err
	}
	return Flows(q).Cancel(ctx, cancel)
}

// Flows returns the flows in the queues.
func Flows(q *Queues) flowstore.Store {
	return flows.New(q.handle, &q.cache.flowEnds, &q.unread, &q.ownCancels, func(ctx context.Context, scope countersign.Scope, job string, r flows.Request) error {
		if err := q.unlease(ctx, schema.IDOf(job)); err != nil {
			return err
		}
		return q.batcher.Execute(ctx, &queueRequest{scope: scope, op: "flow", id: schema.IDOf(job), flow: r})
	})
}

// ReportUnread follows the commit of a user's transaction. It reports the flows that have ended in it with unread signals.
func ReportUnread(q *Queues) { q.unread.Flush(q.handle) }

func (q *Queues) noteFlowStart(record occurrence.Record, result occurrence.Recorded) {
	if jobstep.IsFlow(record.Trigger) && !result.AlreadyRecorded {
		q.cache.flowEnds.NoteStart(result.ID)
	}
}

// decideWake lets an operator who runs a held flow now retry it. Otherwise it would only be held again.
func decideWake(i queuerules.Item, req occurrence.WakeOccurrence, now time.Time) (queuerules.Decision, error) {
	if isHeldFlow(i) {
		retry := occurrence.RetryQuarantined{Scope: req.Scope, ID: req.ID, Operator: req.Operator, Reason: req.Reason}
		return queuerules.DecideRetry(i, retry, now)
	}
	isAsleep := i.State == occurrence.Waiting && i.WaitReason == string(jobwait.Sleeping) && i.DueAt.After(now)
	if req.KeepSleep && isAsleep {
		return queuerules.Decision{Item: i}, fmt.Errorf("%w: job %s has begun to sleep", countersign.ErrRefused, i.ID)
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

// noteFlowCauses follows the decision of a request. It notes the flows that the request has replaced, and that it is the cause of the
// changes that have none yet.
func (b *queueBatch) noteFlowCauses(r *queueRequest) {
	queue := b.queues[r.scope]
	for _, job := range queue.replacedFlows {
		b.flowChanges = append(b.flowChanges, flows.Change{Job: job, Kind: flows.Aborted})
	}
	queue.replacedFlows = nil
	for len(b.flowCauses) < len(b.flowChanges) {
		b.flowCauses = append(b.flowCauses, r)
	}
}

// tellFlows follows the write of a batch.
func (b *queueBatch) tellFlows(ctx context.Context, tx driver.Tx) error {
	reports, err := flows.Follow(ctx, tx, b.rows, b.flowChanges)
	for i, unread := range reports {
		b.flowCauses[i].unread = append(b.flowCauses[i].unread, unread...)
	}
	return err
}
