package flows

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/errorgroup"
	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	queuerules "github.com/countersign/countersign/occurrence/rules"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

var (
	stateOfJob = table.With(schema.OccurrenceAt, table.Show("queue_key number trigger_id phase at idempotency_id epoch last_error ended_at acts"))
	callByKey  = table.NewQuery(schema.EvidenceTable, "message_key", "", table.Confirmed)
)

const (
	// jobsAtOnce is how many flows one read of a search gets without their histories.
	jobsAtOnce = 1_000

	// lookUpGrace is how long a call can stay in doubt after a look-up could have ruled it out, before its flow is
	// stuck. It is longer than the delay between two look-ups.
	lookUpGrace = occurrence.LongestRetry + 5*time.Minute
)

// ReadState implements [flowstore.Store].
func (s *flowStore) ReadState(ctx context.Context, flow flowstore.Ref) (flowstore.StateReport, error) {
	root, err := s.readRoot(ctx, flow)
	if err != nil {
		return flowstore.StateReport{}, err
	}
	if !root.isUnfinished() {
		return root.reportEnd(flow)
	}
	report := flowstore.StateReport{State: flowstore.Running}
	err = s.searchAwaited(ctx, root, func(job queuerules.Item, h flowstore.History) (isDone bool, _ error) {
		reason, err := s.whyStuck(ctx, job, h)
		if reason == "" {
			return false, err
		}
		if _, key, isChild := jobstep.ParseChildID(job.IdempotencyID); isChild && job.ID != root.id {
			_, step := flowstore.ParseStepKey(key)
			reason = fmt.Sprintf("it waits for the child of step %.80q (job/%s), which is stuck: %s", step, job.ID, reason)
		}
		report = flowstore.StateReport{State: flowstore.Stuck, Reason: reason}
		return true, nil
	})
	if err != nil {
		return flowstore.StateReport{}, err
	}
	return report, nil
}

// FindHeld implements [flowstore.Store].
func (s *flowStore) FindHeld(ctx context.Context, flow flowstore.Ref) (held []string, _ error) {
	root, err := s.readRoot(ctx, flow)
	if err != nil || !root.isUnfinished() {
		return nil, err
	}
	err = s.searchAwaited(ctx, root, func(job queuerules.Item, h flowstore.History) (bool, error) {
		if isHeld(job, h) {
			held = append(held, job.ID)
		}
		return false, nil
	})
	return held, err
}

// readRoot returns a flow with its job and its head.
func (s *flowStore) readRoot(ctx context.Context, flow flowstore.Ref) (*openFlow, error) {
	if err := txn.CheckCall(ctx, false, flow.Check()); err != nil {
		return nil, err
	}
	w := watched{ref: flow, openFlow: openFlow{scope: flow.Scope, id: flow.Job()}}
	if err := w.findJob(ctx, s.handle); err != nil {
		return nil, err
	}
	root := &w.openFlow
	if err := s.readHeads(ctx, []*openFlow{root}); err != nil {
		return nil, err
	}
	if !root.exists() {
		return nil, unknown(flow)
	}
	return root, nil
}

// readHeads reads the jobs and the heads of some flows of one queue, without locking them.
func (s *flowStore) readHeads(ctx context.Context, flows []*openFlow) error {
	jobs := table.Find(stateOfJob)
	heads := table.Find(receiptByKey)
	byNumber := make(map[uint64]*openFlow, len(flows))
	byID := make(map[string]*openFlow, len(flows))
	for _, f := range flows {
		byNumber[f.number] = f
		byID[f.id] = f
		jobs.Add(schema.OccurrenceRowAt(f.queue, f.number))
		heads.Add(receipt.Receipt{Key: f.key(jobstep.FlowHead, flowstore.HeadName)})
	}
	if err := s.handle.DB.Read(ctx, &jobs.Read, &heads.Read); err != nil {
		return err
	}
	for row := range jobs.Each {
		byNumber[row.Number].setJob(row)
	}
	for r := range heads.Each {
		if f := byID[r.Key.Occurrence]; !f.isPruned {
			f.addReceipt(r)
		}
	}
	return nil
}

// reportEnd returns the state of a flow whose job has ended.
func (f *openFlow) reportEnd(ref flowstore.Ref) (flowstore.StateReport, error) {
	end := f.head.End
	switch {
	case f.damage != nil:
		return flowstore.StateReport{}, f.damage
	case end != nil && end.Failure != nil:
		return flowstore.StateReport{State: end.State, Reason: end.Failure.Text}, nil
	case end != nil:
		return flowstore.StateReport{State: end.State}, nil
	case f.job.State != occurrence.Cancelled:
		return flowstore.StateReport{}, &flowstore.RefusedError{Flow: ref, Problem: flowstore.NoResult, Reason: reasonPruned}
	}
	reason := describeEnd(f)
	if given := f.job.CancelledBy.Reason; given != "" {
		reason += ": " + given
	}
	return flowstore.StateReport{State: flowstore.Cancelled, Reason: reason}, nil
}

// A visitor gets an unfinished flow. The history is empty unless the flow [openFlow.dependsOnHistory].
type visitor func(job queuerules.Item, h flowstore.History) (isDone bool, err error)

// searchAwaited visits a flow and the unfinished flows that it waits for, one generation after another. root has its
// job and its head.
func (s *flowStore) searchAwaited(ctx context.Context, root *openFlow, visit visitor) error {
	var unread []*openFlow
	for flows := []*openFlow{root}; ; {
		children, isDone, err := s.visitFlows(ctx, flows, visit)
		unread = append(unread, children...)
		if err != nil || isDone || len(unread) == 0 {
			return err
		}
		flows = unread[:min(len(unread), jobsAtOnce)]
		unread = unread[len(flows):]
		if err := s.readHeads(ctx, flows); err != nil {
			return err
		}
	}
}

// visitFlows visits the unfinished ones of some flows in one queue, and returns the children that they wait for.
func (s *flowStore) visitFlows(ctx context.Context, flows []*openFlow, visit visitor) (children []*openFlow, isDone bool, err error) {
	var withHistory []schema.OccurrenceRow
	for _, f := range flows {
		switch {
		case !f.isUnfinished():
		case f.dependsOnHistory():
			withHistory = append(withHistory, schema.OccurrenceRow{Item: f.job, Queue: f.queue})
		default:
			if isDone, err = visit(f.job, flowstore.History{}); isDone || err != nil {
				return nil, isDone, err
			}
		}
	}
	scope := flows[0].scope
	for some := range slices.Chunk(withHistory, flowsAtOnce) {
		err = EachCurrentRound(ctx, s.handle.DB, scope, some, func(row schema.OccurrenceRow, receipts []receipt.Receipt) (err error) {
			if isDone || row.Phase >= schema.Completed {
				return nil
			}
			job := row.ToItem(scope)
			h, _ := flowstore.Decode(receipts) // its next run holds a flow whose history is damaged
			for _, step := range awaitedChildren(job, h) {
				id := flowstore.ChildOf(scope, job.ID, step).Job()
				children = append(children, &openFlow{scope: scope, id: id, queue: row.Queue, number: step.Child.Number})
			}
			isDone, err = visit(job, h)
			return err
		})
		if isDone || err != nil {
			return nil, isDone, err
		}
	}
	return children, false, nil
}

// dependsOnHistory reports whether the job and the head can't tell if the flow is stuck or waits for children.
func (f *openFlow) dependsOnHistory() bool {
	hasWaitedForChildren := f.head.Wait != nil && f.head.Wait.Missing > 0
	isReplayed := f.job.State == occurrence.InProgress && f.job.Epoch > 1
	return hasWaitedForChildren || isReplayed || f.job.WaitReason == string(jobwait.InDoubt)
}

// awaitedChildren returns the steps of the unfinished children that a flow waits for. A claim outdates the wait in the
// head, so the steps say whether a flow that is replayed or held is still in that wait.
func awaitedChildren(job queuerules.Item, h flowstore.History) (awaited []flowstore.Step) {
	if h.Wait == nil {
		return nil
	}
	var last flowstore.Step
	for _, step := range h.Steps {
		if step.Position > last.Position {
			last = step
		}
		if step.Child != nil && step.Child.AwaitedIn == h.Wait.Epoch && step.Outcome == nil {
			awaited = append(awaited, step)
		}
	}
	isInWait := last.Outcome == nil && (last.Kind == flowstore.KindWait || last.Kind == flowstore.KindFirst)
	if h.Wait.Epoch == job.Epoch || isInWait || h.Cancel != nil || h.Undoing != nil {
		return awaited
	}
	return nil
}

// isHeld reports whether a flow is held. Its job keeps HeldSince during a replay, even one that gets further.
func isHeld(job queuerules.Item, h flowstore.History) bool {
	isOfThisRun := func(step flowstore.Step) bool { return step.Epoch == job.Epoch }
	hasResumed := job.State == occurrence.InProgress && slices.ContainsFunc(h.Steps, isOfThisRun)
	return !job.HeldSince.IsZero() && !hasResumed
}

// whyStuck says why a flow itself needs an operator, or is empty.
func (s *flowStore) whyStuck(ctx context.Context, job queuerules.Item, h flowstore.History) (string, error) {
	if isHeld(job, h) {
		reason, _ := errorgroup.SplitStack(job.LastError)
		return cmp.Or(reason, "the flow is held"), nil
	}
	for _, step := range h.Steps {
		isUnderWay := job.State == occurrence.InProgress && step.Epoch == job.Epoch
		if step.Outcome != nil || step.Call.State != jobstep.Open || isUnderWay {
			continue
		}
		switch cause, err := s.whyUnsettled(ctx, step); {
		case err != nil:
			return "", err
		case cause != "":
			return fmt.Sprintf("the call of step %.80q is in doubt, and an operator must decide: %s", step.Name, cause), nil
		}
	}
	return "", nil
}

// whyUnsettled says why no look-up settles a call in doubt, or is empty if one still may.
func (s *flowStore) whyUnsettled(ctx context.Context, step flowstore.Step) (string, error) {
	if step.Doubt != "" {
		return step.Doubt, nil
	}
	now, err := s.handle.DB.Now(ctx)
	if err != nil {
		return "", err
	}
	calls := table.Find(callByKey, schema.EvidenceRow{Key: step.Call.Record})
	if err := s.handle.DB.Read(ctx, &calls.Read); err != nil || calls.Found.Len() == 0 {
		return "", err
	}
	switch call, err := calls.Row(0).Decode(now); {
	case err != nil:
		return "", err
	case call.Terms.Effect == ack.ExternalWithoutLookup:
		return "it has no look-up", nil
	case now.Sub(call.DeliveryEnds)-lookUpGrace > step.LookUpLag:
		return "its look-up has not settled it in time", nil
	}
	return "", nil
}
