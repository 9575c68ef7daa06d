package flow

import (
	"fmt"
	"reflect"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/untyped"
)

// A history can have values that the handler will only read after the frontier: signals, and the results of children. A check finds
// those that don't fit in two ways:
//
//   - While there are such values, it passes the steps that have no function and whose outcome is certain, such as sleeps.
//   - It compares a value with its type as soon as the handler shows that type. If the check then stops before the handler's end, it
//     assumes that the value will be read.

// A foresight is what a check has learned about later runs.
type foresight struct {
	isAhead bool // the check has passed the frontier

	misfit     *verdict        // of the first value that the handler could not read
	undoMisfit *verdict        // of the first one that an undo could not
	compared   map[string]bool // the names of signals
}

// foreseeResult compares the stored result of a child with its type.
func (s *step) foreseeResult(resultType reflect.Type) {
	f := s.run
	if f.live != nil || !s.HasSucceeded() {
		return
	}
	err := decodeOutcome(*s.Outcome, untyped.New(resultType))
	if err == nil {
		return
	}
	v := misfitOfChild(s.Name, *s.Outcome, err)
	if f.foresight.misfit == nil {
		f.foresight.misfit = &v
	}
	if f.foresight.undoMisfit == nil && s.undo != nil && f.lastUndo(s.Name) == nil {
		f.foresight.undoMisfit = &v
	}
}

// foreseeSignals compares the signals of a name that are left for later waits with the type of a wait.
func (f *Run) foreseeSignals(name string, decode func(text []byte) (func(*Run), error)) {
	if f.live != nil || f.closing[name] != "" || f.foresight.compared[name] {
		return
	}
	f.foresight.compared[name] = true
	for _, signal := range f.inbox[name] {
		if f.foresight.misfit != nil || f.taken[signal.Position] {
			continue
		}
		if _, err := decode(signal.Value); err != nil {
			f.foresight.misfit = new(hold("the flow is held once it takes signal %.80q, because that %v", signal.Name, err))
		}
	}
}

func misfitOfChild(step string, outcome flowstore.Outcome, err error) verdict {
	return misfit(fmt.Sprintf("the child of step %.80q", step), outcome, err)
}

// admitInCheck ends a check at a step without an outcome, unless the check can learn more by passing it.
func (s *step) admitInCheck() error {
	f := s.run
	hasUnreadValue := f.foresight.misfit != nil || len(f.taken) < len(f.signals)
	needsWorker := hasFunction(s.Kind) || s.Kind == flowstore.KindChild
	if needsWorker || !hasUnreadValue {
		return f.suspend(verdict{})
	}
	f.foresight.isAhead = true
	return nil
}

// predictedHold returns the verdict with which a run would hold the flow of a check, or nil. Past the frontier, only a value that
// does not fit counts, because the other holds say nothing about the history.
func (f *Run) predictedHold() *verdict {
	v := f.suspension()
	isForSignal := v.step != nil && v.step.Misfit > 0
	switch {
	case v.IsHeld && (!f.foresight.isAhead || isForSignal):
		return v
	case v.End != nil:
		return nil
	}
	return f.foresight.misfit
}
