package flow

import (
	"fmt"
	"maps"
	"slices"

	"github.com/countersign/countersign/internal/flowstore"
)

// noteClosing decides whether a wait closes its signal, and holds the flow if another one has closed it.
//
// A wait that the code has changed into an Await keeps its signal closed until a further one needs it. That change alone can be the
// old code of a deployment that is under way.
func (s *step) noteClosing(closes bool) error {
	f := s.run
	closer := f.closing[s.Of]
	if closer != s.Name && f.noLongerCloses[closer] {
		closer = ""
		delete(f.closing, s.Of)
		f.reclosed[s.Of] = true
	}
	isFirst := closer == "" || closer == s.Name
	switch {
	case isFirst && !closes && !s.IsClosing:
		return nil
	case isFirst && !closes:
		f.noLongerCloses[s.Name] = true
	case isFirst && s.Outcome != nil && !s.IsClosing: // it was made by an Await
		f.reclosed[s.Of] = true
	case isFirst:
	case s.Outcome != nil:
		return nil
	case f.removed[closer] && f.stored[closer].Outcome == nil: // this wait takes the place of that one
	default:
		return s.holdForClosed(s.Of, closer)
	}
	s.IsClosing = true
	f.closing[s.Of] = s.Name
	return nil
}

// storeClosings writes which signals the code has closed or opened, once it has matched the whole history. That can't wait for the end
// of the run: the next step can take long, and a run that ends in doubt or is held writes no closings.
func (f *Run) storeClosings() error {
	if len(f.reclosed) == 0 {
		return nil
	}
	if _, err := f.update(flowstore.Update{Closings: f.changedClosings()}); err != nil {
		return err
	}
	clear(f.reclosed)
	return nil
}

// changedClosings returns what the run has changed about closed signals, beyond the steps that it writes.
func (f *Run) changedClosings() (closings []flowstore.Closing) {
	for _, signal := range slices.Sorted(maps.Keys(f.reclosed)) {
		closing := flowstore.Closing{Signal: signal}
		if closer := f.stored[f.closing[signal]]; closer != nil { // a new wait closes the signal when it is written
			closing.Step = closer.Key()
		}
		closings = append(closings, closing)
	}
	return closings
}

// checkOpenInRound holds the flow if a First without an outcome waits for a signal that its round has closed.
func (s *step) checkOpenInRound(signals []string) error {
	f := s.run
	for _, signal := range signals {
		if closer := f.closing[signal]; closer != "" && !f.reopenIfLetGo(signal) {
			return s.holdForClosed(signal, closer)
		}
	}
	return nil
}

func (s *step) holdForClosed(signal, closer string) error {
	if err := s.admitForward(); err != nil {
		return err
	}
	const text = "%s waits for signal %.80q, which step %.80q has closed: if the signal can come again, use Await instead of AwaitOnly in that step"
	return s.run.holdForCode(text, s, signal, closer)
}

// reopenIfLetGo opens a signal whose closing wait the code has made a plain one, or has removed before it had an outcome.
func (f *Run) reopenIfLetGo(signal string) (isOpen bool) {
	closer := f.closing[signal]
	isAbandoned := f.removed[closer] && f.stored[closer].Outcome == nil
	if !f.noLongerCloses[closer] && !isAbandoned {
		return false
	}
	delete(f.closing, signal)
	f.reclosed[signal] = true
	return true
}

// reopenSignals precedes the end of a round. Later rounds don't have the steps by which the code could open a signal.
func (f *Run) reopenSignals() {
	for signal := range f.closing {
		f.reopenIfLetGo(signal)
	}
}

// checkOpenSinceEarlierRounds holds the flow if a wait begins for a signal that an earlier round has closed. A run does not read all
// closed signals, because its cost would then grow with the number of rounds.
func (s *step) checkOpenSinceEarlierRounds(signals []string) error {
	f := s.run
	if f.round.Closed == 0 || len(signals) == 0 {
		return nil
	}
	found, err := f.readClosed(signals)
	if err != nil {
		return f.suspend(interrupted(fmt.Errorf("%s: %w", s, err)))
	}
	i := slices.IndexFunc(found, f.round.Keeps)
	if i < 0 {
		return nil
	}
	if err := s.admitForward(); err != nil {
		return err
	}
	const text = "%s waits for signal %.80q, which AwaitOnly has closed in round %d: in a loop, put the item's id into the signal's name"
	return f.holdForCode(text, s, found[i].Signal, found[i].Round)
}
