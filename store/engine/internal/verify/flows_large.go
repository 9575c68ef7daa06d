package verify

import (
	"context"
	"encoding/json"
	"reflect"
	"slices"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
)

// A history that does not fit into one read is read in pages, and only the outline of its current round stays in memory. The pages can
// be of different states. So the rules that compare receipts apply only if the flow has rested meanwhile.

// A flowState changes with all work on a flow that writes more than one of its receipts, unless a worker has the flow.
type flowState struct {
	job                 schema.OccurrenceRow
	head, round, unread *receipt.Receipt // nil if there is none
}

func (v *verifier) readState(ctx context.Context, f pendingFlow) (state flowState, err error) {
	job := table.Find(stateOfFlow, schema.OccurrenceRowAt(f.key.Queue, f.key.Number))
	head := table.Find(receiptByKey, f.receipt(jobstep.FlowHead, flowstore.HeadName))
	round := table.Find(receiptByKey, f.receipt(jobstep.FlowRound, flowstore.HeadName))
	unread := table.Find(receiptByKey, receipt.Receipt{Key: f.unread})
	if err := v.db.Read(ctx, &job.Read, &head.Read, &round.Read, &unread.Read); err != nil || job.Found.Len() == 0 {
		return flowState{}, err
	}
	return flowState{job: job.Row(0), head: onlyReceipt(head), round: onlyReceipt(round), unread: onlyReceipt(unread)}, nil
}

func onlyReceipt(read *table.Read[receipt.Receipt]) *receipt.Receipt {
	if read.Found.Len() == 0 {
		return nil
	}
	return new(read.Row(0))
}

// checkLargeFlow checks a flow whose history does not fit into one read.
func (v *verifier) checkLargeFlow(ctx context.Context, f pendingFlow) error {
	before, err := v.readState(ctx, f)
	if err != nil || !f.isStill(before.job) {
		return err
	}
	job := before.job.ToItem(f.scope)
	var round, outline []receipt.Receipt
	if before.round != nil {
		round = append(round, *before.round)
	}
	for ranges := jobqueue.ReceiptsOf([]receipt.Key{f.history()}); len(ranges) > 0; {
		var page []receipt.Receipt
		page, ranges, err = jobqueue.WholeReceipts.ReadPage(ctx, v.db, ranges)
		if err != nil {
			return err
		}
		part, damage := decodeFlow(slices.Concat(page, round))
		if damage != nil {
			v.wrong(f.key.Queue, "flow_history", describeFlow(job), "%v", damage)
			return nil
		}
		if detail := checkEarlierSteps(part.History); detail != "" {
			v.wrong(f.key.Queue, "flow_rounds", describeFlow(job), "%s", detail)
			return nil
		}
		v.children(f, job, part.Earlier)
		outline = addToOutline(outline, page, part.Round)
		if part.IsErased { // no other rule applies to it
			break
		}
		if err := v.resolveIfFull(ctx); err != nil {
			return err
		}
	}
	after, err := v.readState(ctx, f)
	if hasRested := before.job.Phase != schema.Leased && reflect.DeepEqual(before, after); err == nil && hasRested {
		v.flow(f, job, outline, before.unread)
	}
	return err
}

// addToOutline adds what the rules need of some receipts that can be decoded.
func addToOutline(outline, page []receipt.Receipt, round flowstore.Round) []receipt.Receipt {
	for _, r := range page {
		switch kind, _, _ := jobstep.Parse(r.Key.Effect); {
		case !kind.IsOfFlow(), kind == jobstep.FlowSignal && flowstore.IsTakenSignal(r):
			continue
		case len(r.Response) == 0:
		case kind == jobstep.FlowSignal:
			signal, _ := flowstore.DecodeSignal(r)
			signal.Value = nil
			r.Response, _ = json.Marshal(signal) // it was JSON before
		case kind == jobstep.FlowStep:
			step, _ := flowstore.DecodeStep(r)
			if step.Round < round.Number && step.Key() != flowstore.ContinuedName {
				continue
			}
			r.Response, _ = json.Marshal(withoutValues(step)) // it was JSON before
		}
		outline = append(outline, r)
	}
	return outline
}

func withoutValues(step flowstore.Step) flowstore.Step {
	step.LastError = ""
	step.Sources = nil
	if step.Outcome == nil {
		return step
	}
	step.Outcome.Result = nil
	if step.Outcome.Failure != nil {
		step.Outcome.Failure = &flowstore.Failure{}
	}
	return step
}
