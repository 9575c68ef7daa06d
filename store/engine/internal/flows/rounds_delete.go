package flows

import (
	"cmp"
	"context"
	"strings"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// These limit one transaction that deletes the steps of a round.
const (
	stepsDeletedAtOnce = 200
	bytesDeletedAtOnce = 4 << 20
)

var pageOfSteps = table.With(receiptsAfter, table.MaxBytes(bytesDeletedAtOnce))

// DeletePreviousRound implements [flowstore.Store].
func (s *flowStore) DeletePreviousRound(ctx context.Context, flow flowstore.Ref, lease occurrence.Lease, cursor string) (string, error) {
	if err := txn.CheckCall(ctx, false, nil); err != nil {
		return "", err
	}
	op := &deleteRound{flow: flow, lease: lease, cursor: cursor}
	if err := s.execute(ctx, &request{operation: op, scope: flow.Scope, job: lease.ID}); err != nil {
		return "", err
	}
	return op.next, nil
}

// A deleteRound deletes a page of the previous round's steps, with their calls. The step of a child stays without its outcome's
// content, because an erasure finds the child through it. The first page also deletes the closed signals that are no longer kept.
type deleteRound struct {
	flow   flowstore.Ref
	lease  occurrence.Lease
	cursor string // the key of the last step of the page before

	page    *table.Read[receipt.Receipt]
	expired *table.Read[receipt.Receipt]
	next    string
}

func (d *deleteRound) ask(b *batch) {
	b.lock(d.flow.Scope, d.lease.ID, d.lease.Number).askForRound()
}

func (d *deleteRound) askAgain(b *batch) {
	f := b.byID[d.lease.ID]
	after := cmp.Or(d.cursor, flowstore.StepKey(f.round.Number-1, ""))
	d.page = table.Find(pageOfSteps, receipt.Receipt{Key: f.key(jobstep.FlowStep, after)})
	d.page.Limit = stepsDeletedAtOnce
	d.page.Below = []string{f.key(jobstep.FlowHead, "").Effect}
	d.expired = table.Find(receiptByKey)
	if d.cursor == "" {
		for number := max(f.round.ClosedBefore-flowstore.MostClosed, 0) + 1; number <= f.round.Closed-flowstore.MostClosed; number++ {
			d.expired.Add(receipt.Receipt{Key: f.key(jobstep.FlowClosedOrder, flowstore.InboxKey(number))})
		}
	}
	b.laterReads = append(b.laterReads, &d.page.Read, &d.expired.Read)
}

func (d *deleteRound) decide(b *batch) error {
	f := b.byID[d.lease.ID]
	d.next = ""
	if err := checkLease(f, d.lease); err != nil {
		return err
	}
	if err := b.checkUsable(f); err != nil {
		return err
	}
	for r := range d.expired.Each {
		b.deleteReceipt(f, r.Key)
		if closed, err := flowstore.DecodeAs[flowstore.Closed](r); err == nil {
			b.deleteReceipt(f, f.key(jobstep.FlowClosed, flowstore.ClosingKey(closed.Signal)))
		}
	}
	previous := f.round.Number - 1
	var last string
	for r := range d.page.Each {
		kind, key, _ := jobstep.Parse(r.Key.Effect)
		round, _ := flowstore.ParseStepKey(key)
		isBeyond := round != previous && previous > 1 // the names of the first round can sort after those of the second
		if kind != jobstep.FlowStep || isBeyond {
			return nil
		}
		if round == previous && key != flowstore.ContinuedName {
			b.deleteStep(f, r)
		}
		last = key
	}
	if d.page.Found.Len() == d.page.Limit || d.page.Read.Cut() {
		d.next = last
	}
	return nil
}

// deleteStep leaves a damaged step, which may be that of a child.
func (b *batch) deleteStep(f *openFlow, r receipt.Receipt) {
	step, err := flowstore.DecodeStep(r)
	switch {
	case err != nil:
	case step.Child == nil:
		b.deleteReceipt(f, r.Key)
		if strings.HasPrefix(string(step.Kind), string(flowstore.KindCall)) {
			b.deleteReceipt(f, f.key(jobstep.Call, step.Key()))
			b.deleteReceipt(f, f.key(jobstep.Result, step.Key()))
		}
	case step.Bytes() > 0:
		step.Outcome = &flowstore.Outcome{}
		txn.Put(&f.receipts, r.Key.Effect, r) // so that it is replaced
		b.putStep(f, &step)
	}
}
