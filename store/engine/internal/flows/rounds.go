package flows

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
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
