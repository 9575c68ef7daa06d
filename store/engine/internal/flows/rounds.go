package flows

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store/engine/internal/calls"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// continueFlow ends a round, and lets the flow wait for its turn in the next one. It needs the whole history of the round. Package
// flowstore says what it writes.
func (b *batch) continueFlow(f *openFlow, r flowstore.Release) {
	ended := f.round
	steps := f.stepsOfRound()
	next := flowstore.Round{
		Number: ended.Number + 1, BeganAt: b.now, Signals: f.head.Signals,
		OverlookedUpTo: ended.Signals, ClosedBefore: ended.Closed, FiredDeadlines: flowstore.FiredDeadlines(steps),
	}
	hasTaken := b.spendSignals(f, steps)
	next.Spent = f.head.Signals - len(f.signals)
	next.SpentUpTo = f.head.Signals
	for _, signal := range f.signals {
		next.SpentUpTo = min(next.SpentUpTo, signal.Position-1)
	}
	next.Overlooked = overlookedNames(f.signals, steps, ended.Signals)
	next.Closed = b.keepClosed(f, steps)
	b.endSteps(f, steps)

	due := b.now
	if !hasTaken && !f.head.HasWaited {
		claimedAt := cmp.Or(f.job.ClaimedAt, b.now)
		due = claimedAt.Add(flowstore.ShortestIdleRound)
		next.FollowsWork = b.now.Sub(startOfWork(claimedAt, steps)) >= minWorkingRound
		if !next.FollowsWork {
			next.Idle = ended.Idle + 1
		}
	}
	f.round = next
	putReceipt(b, f, f.key(jobstep.FlowRound, flowstore.HeadName), &f.round)
	b.putText(f, f.key(jobstep.FlowInput, flowstore.HeadName), r.Continue)

	head := b.changeHead(f)
	head.IsIrreversible = false
	head.Wait = nil
	head.HasWaited = false
	head.IsSizeLogged = false
	head.Steps = 0
	head.RoundSteps = 0
	head.StepBytes = 0
	head.SignalBytes = bytesOf(f.signals)
	b.listOverlooked(f)
	b.writeWarning(f, f.warning())

	f.job.FailingSince = time.Time{}
	b.wait(f, due, "its next round", r)
}

// minWorkingRound is how long a round must have worked, so that it is not idle although it has waited for nothing.
const minWorkingRound = time.Minute

// startOfWork returns the earliest known time at which a round has run. claimedAt is that of its last run.
//
// A round takes several runs after a retry, a deployment or under a named rate, and only its steps show the earlier
// ones. The round's BeganAt would not do: it includes the wait for a worker, so a backlog would hide a runaway loop.
func startOfWork(claimedAt time.Time, steps []*flowstore.Step) time.Time {
	start := claimedAt
	for _, step := range steps {
		if at := cmp.Or(step.FirstSentAt(), step.At); at.Before(start) {
			start = at
		}
	}
	return start
}

// stepsOfRound returns the steps of the current round that the batch has, in the order of the history.
func (f *openFlow) stepsOfRound() []*flowstore.Step {
	steps := slices.DeleteFunc(slices.Collect(maps.Values(f.steps)), func(s *flowstore.Step) bool { return s.Round != f.round.Number })
	slices.SortFunc(steps, func(x, y *flowstore.Step) int { return cmp.Compare(x.Position, y.Position) })
	return steps
}

// spendSignals leaves only the ids of the signals that the steps have taken, and gives the others their entries in the inbox.
func (b *batch) spendSignals(f *openFlow, steps []*flowstore.Step) (hasTaken bool) {
	isTaken := map[int]bool{}
	for _, step := range steps {
		if step.Outcome != nil && step.Outcome.Signal > 0 {
			isTaken[step.Outcome.Signal] = true
		}
	}
	b.deleteSignals(f, func(s flowstore.Signal) bool { return isTaken[s.Position] })
	for _, signal := range f.signals {
		if _, hasEntry := f.receipts[f.inboxKey(signal).Effect]; !hasEntry {
			b.addToInbox(f, signal)
		}
	}
	return len(isTaken) > 0
}

func (b *batch) addToInbox(f *openFlow, signal flowstore.Signal) {
	putReceipt(b, f, f.inboxKey(signal), &flowstore.InboxEntry{Key: signal.Key})
}

// deleteSignals deletes the values of some signals, and keeps their ids.
func (b *batch) deleteSignals(f *openFlow, isDeleted func(flowstore.Signal) bool) {
	for _, signal := range f.signals {
		if !isDeleted(signal) {
			continue
		}
		b.putText(f, f.key(jobstep.FlowSignal, signal.Key), []byte(flowstore.TakenSignal))
		if f.round.IsLater() {
			b.deleteReceipt(f, f.inboxKey(signal))
		}
	}
	f.signals = slices.DeleteFunc(f.signals, isDeleted)
}

func bytesOf(signals []flowstore.Signal) (n int) {
	for _, signal := range signals {
		n += len(signal.Value)
	}
	return n
}

// overlookedNames returns the names of the signals up to a position for which none of the steps has waited.
func overlookedNames(signals []flowstore.Signal, steps []*flowstore.Step, upTo int) []string {
	isOverlooked := map[string]bool{}
	for _, signal := range signals {
		if signal.Position <= upTo {
			isOverlooked[signal.Name] = true
		}
	}
	for _, step := range steps {
		for _, name := range step.AwaitedSignals() {
			delete(isOverlooked, name)
		}
	}
	return slices.Sorted(maps.Keys(isOverlooked))
}

// keepClosed turns the closings of the round into closed signals, and returns how many of those the flow has had.
func (b *batch) keepClosed(f *openFlow, steps []*flowstore.Step) (count int) {
	var signals []string
	for _, step := range steps {
		if step.Outcome != nil && f.closings[step.Of] == step.Key() {
			signals = append(signals, step.Of)
		}
	}
	count = f.round.Closed
	for _, signal := range signals[max(len(signals)-flowstore.MostClosed, 0):] {
		count++
		closed := flowstore.Closed{Signal: signal, Round: f.round.Number, Number: count}
		txn.Put(&f.closed, signal, closed)
		putReceipt(b, f, f.key(jobstep.FlowClosed, flowstore.ClosingKey(signal)), &closed)
		putReceipt(b, f, f.key(jobstep.FlowClosedOrder, flowstore.InboxKey(count)), &closed)
	}
	for signal := range f.closings {
		b.deleteReceipt(f, f.key(jobstep.FlowClosing, flowstore.ClosingKey(signal)))
	}
	f.closings = nil
	f.changedClosings = nil
	return count
}

// endSteps makes sure that the steps of a round bind no later one.
func (b *batch) endSteps(f *openFlow, steps []*flowstore.Step) {
	for _, step := range steps {
		if step.IsIrreversible {
			step.IsIrreversible = false
			b.putStep(f, step)
		}
	}
	if !f.round.IsLater() {
		b.putStep(f, &flowstore.Step{
			Name: flowstore.ContinuedName, Round: 1, Kind: flowstore.KindContinue, Position: len(steps) + 1,
			Outcome: &flowstore.Outcome{}, At: b.now, Epoch: f.job.Epoch,
		})
	}
}

// keepOvertaken stores a cancellation that ends the flow at the end of its round, if an irreversible step keeps it from being undone.
func (b *batch) keepOvertaken(f *openFlow, c flowstore.Cancellation) {
	f.overtaken = &c
	putReceipt(b, f, f.key(jobstep.FlowOvertaken, flowstore.HeadName), &c)
}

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
	if err := calls.CheckLease(f.job, d.lease); err != nil {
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
