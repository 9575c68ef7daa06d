package flows

import (
	"fmt"
	"time"

	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/port/flowstore"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// A closing wait takes each signal that is accepted while it waits. Two decisions keep that true, both under the lock of the job:
//
//   - A signal is refused if the wait has its outcome, has another signal to take, or has reached its deadline.
//   - The wait's timeout is refused if a signal has come in time. The run may have read the history before that was committed.
//
// The receipt of a closing only names the step. Whether the signal is closed follows from the history, because release 1d212f7b sends
// signals and ends waits without knowing of it.

func (f *openFlow) askForClosing(signal string) {
	f.askFor(jobstep.FlowClosing, flowstore.ClosingKey(signal))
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
	h := flowstore.History{Signals: f.signals}
	if len(h.Signals) == 0 {
		return h
	}
	for _, step := range f.steps {
		h.Steps = append(h.Steps, *step)
	}
	return h
}
