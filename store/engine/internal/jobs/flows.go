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

// A flow runs as a job, so the requests for jobs also reach flows. This file has what is different for them, and lets
// the flows' own requests share the batches of jobs.

var errFlowNotEnded = &countersign.MalformedError{Field: "job", Reason: "is a flow, which only its handler from package flow can complete"}

var errFlowIsEmbedded = &countersign.MalformedError{Field: "job", Reason: "is a flow, which only a worker with access to the database can run"}

// refuseFlows wraps a rule so that it refuses the job of a flow. It is for remote workers, which can't run flows.
func refuseFlows(rule settleRule) settleRule {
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

// ReportUnread reports the flows that have ended with unread signals in a user's transaction. Call it after the commit.
func ReportUnread(q *Queues) { q.unread.Flush(q.handle) }

// executeWithFlows carries out a batch that has requests of flows. The requests of jobs go first.
func (q *Queues) executeWithFlows(ctx context.Context, tx driver.Tx, requests []*queueRequest) error {
	var ofJobs []*queueRequest
	var ofFlows []flows.Request
	for _, r := range requests {
		if r.flow == nil {
			ofJobs = append(ofJobs, r)
		} else {
			ofFlows = append(ofFlows, r.flow)
		}
	}
	if len(ofJobs) > 0 {
		if err := executeJobs(ctx, tx, q.rows, q.keyMaker, ofJobs); err != nil {
			return err
		}
	}
	err := flows.Execute(ctx, tx, q.rows, ofFlows)
	for _, r := range requests {
		if r.flow != nil {
			r.Outcome = r.flow.Decided()
		}
	}
	return err
}

// trackFlowStart tells the process's [flows.Ends] that a record has started a flow. It ignores other jobs and
// duplicates.
func (q *Queues) trackFlowStart(record occurrence.Record, result occurrence.Recorded) {
	if jobstep.IsFlow(record.Trigger) && !result.AlreadyRecorded {
		q.cache.flowEnds.NoteStart(result.ID)
	}
}

// decideWake is the rule for an operator who runs a waiting job now. A held flow is retried, because otherwise it would
// only be held again.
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

// addFlowChange remembers that a request has cancelled, retried or woken the job of a flow, for [queueBatch.tellFlows].
// before is the job as it was. Other jobs are ignored.
func (b *queueBatch) addFlowChange(op string, before queuerules.Item) {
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

// attributeFlowChanges adds the flows that a request has replaced to the batch's flow changes, and makes the request
// the cause of all changes that have none yet. Call it after each request is decided.
func (b *queueBatch) attributeFlowChanges(r *queueRequest) {
	queue := b.queues[r.scope]
	for _, job := range queue.replacedFlows {
		b.flowChanges = append(b.flowChanges, flows.Change{Job: job, Kind: flows.Aborted})
	}
	queue.replacedFlows = nil
	for len(b.flowCauses) < len(b.flowChanges) {
		b.flowCauses = append(b.flowCauses, r)
	}
}

// tellFlows applies the batch's flow changes to the flows' own records, and gives each request the reports of unread
// signals that it has caused. Call it after the batch has written.
func (b *queueBatch) tellFlows(ctx context.Context, tx driver.Tx) error {
	reports, err := flows.Follow(ctx, tx, b.rows, b.flowChanges)
	for i, unread := range reports {
		b.flowCauses[i].unread = append(b.flowCauses[i].unread, unread...)
	}
	return err
}
