package flows

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A closing wait takes each signal that is accepted while it waits. Two decisions keep that true, both under the lock of the job:
//
//   - A signal is refused if the wait has its outcome, has another signal to take, or has reached its deadline.
//   - The wait's timeout is refused if a signal has come in time. The run may have read the history before that was committed.
//
// The receipt of a closing only names the step. Whether the signal is closed follows from the history, so a signal or
// the end of a wait need not write it.

func (f *openFlow) askForClosing(signal string) {
	f.askFor(jobstep.FlowClosing, flowstore.ClosingKey(signal))
}

// ReadClosed implements [flowstore.Store].
func (s *flowStore) ReadClosed(ctx context.Context, flow flowstore.Ref, signals []string) ([]flowstore.Closed, error) {
	job := flow.Job()
	found := table.Find(receiptByKey)
	for _, signal := range signals {
		found.Add(receipt.Receipt{Key: jobstep.Key(flow.Scope, job, jobstep.FlowClosed, flowstore.ClosingKey(signal))})
	}
	if err := s.handle.DB.Read(ctx, &found.Read); err != nil {
		return nil, err
	}
	var all []flowstore.Closed
	for r := range found.Each {
		if len(r.Response) == 0 { // it was erased, so the job has ended
			continue
		}
		closed, err := flowstore.DecodeAs[flowstore.Closed](r)
		if err != nil {
			return nil, &store.UnusableError{Reason: "a flow's history can't be read", Err: err}
		}
		all = append(all, closed)
	}
	return all, nil
}

// close follows each write of a closing wait.
func (b *batch) close(f *openFlow, c flowstore.Closing) {
	if f.closings[c.Signal] != c.Step {
		txn.Put(&f.closings, c.Signal, c.Step)
		txn.Put(&f.changedClosings, c.Signal, true)
	}
	b.touch(f)
}

// reasonWhyClosed says why a signal can't be sent any more, or is empty. It needs the whole history if the signal has a closing.
func (f *openFlow) reasonWhyClosed(signal string, now time.Time) string {
	if closed := f.closed[signal]; f.round.Keeps(closed) {
		return fmt.Sprintf("a wait in round %d has closed it", closed.Round)
	}
	step := f.steps[f.closings[signal]]
	if step == nil {
		return ""
	}
	_, hasSignal := f.nextSignal(signal)
	switch {
	case step.HasSucceeded(), step.Outcome == nil && hasSignal:
		return fmt.Sprintf("step %.80q has got one already", step.Name)
	case step.Outcome != nil, !step.Until.IsZero() && !now.Before(step.Until):
		return fmt.Sprintf("the wait in step %.80q is over", step.Name)
	}
	return ""
}

// hasSignalInTime reports whether a wait has a signal to take.
func (f *openFlow) hasSignalInTime(wait flowstore.Step) bool {
	signal, hasSignal := f.nextSignal(wait.Of)
	return hasSignal && !wait.IsAfterDeadline(signal.At)
}

// nextSignal returns the oldest signal with a name that no step has taken.
func (f *openFlow) nextSignal(name string) (oldest flowstore.Signal, found bool) {
	for _, signal := range f.knownHistory().Untaken() {
		if signal.Name == name && (!found || signal.Position < oldest.Position) {
			oldest = signal
			found = true
		}
	}
	return oldest, found
}

// knownHistory returns the steps and the signals that the batch has, in any order.
func (f *openFlow) knownHistory() flowstore.History {
	h := flowstore.History{Round: f.round, Signals: f.signals}
	if len(h.Signals) == 0 {
		return h
	}
	for _, step := range f.steps {
		h.Steps = append(h.Steps, *step)
	}
	return h
}
