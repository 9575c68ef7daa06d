package verify

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign/internal/flowstore"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
)

// A storedFlow is a history together with the receipts that only lead to its parts.
type storedFlow struct {
	flowstore.History
	inbox       map[string]flowstore.InboxEntry // by the name in the key
	closedOrder map[string]flowstore.Closed     // the same
}

func decodeFlow(receipts []receipt.Receipt) (storedFlow, error) {
	history, err := flowstore.Decode(receipts)
	if err != nil {
		return storedFlow{}, err
	}
	f := storedFlow{History: history, inbox: map[string]flowstore.InboxEntry{}, closedOrder: map[string]flowstore.Closed{}}
	for _, r := range receipts {
		switch kind, name, _ := jobstep.Parse(r.Key.Effect); {
		case len(r.Response) == 0:
		case kind == jobstep.FlowInbox:
			f.inbox[name], err = flowstore.DecodeAs[flowstore.InboxEntry](r)
		case kind == jobstep.FlowClosedOrder:
			f.closedOrder[name], err = flowstore.DecodeAs[flowstore.Closed](r)
		}
		if err != nil {
			return storedFlow{}, err
		}
	}
	return f, nil
}

func isMarker(step flowstore.Step) bool {
	return step.Key() == flowstore.ContinuedName && step.Kind == flowstore.KindContinue
}

// checkRounds verifies that all receipts agree on the flow's round.
func checkRounds(h flowstore.History) string {
	round := h.Round
	isAhead := func(step flowstore.Step) bool { return step.Round > round.Number || isMarker(step) }
	switch {
	case round.Number < 1, round.Spent < 0, round.Spent > round.Signals, round.OverlookedUpTo > round.Signals, round.ClosedBefore > round.Closed:
		return "the counts of its round contradict each other"
	case slices.ContainsFunc(h.Steps, isAhead), h.Status != nil && h.Status.Round > round.Number, h.Input != nil && !round.IsLater():
		return "it has records of a round that has not begun, so an ended round could run again"
	case round.IsLater() && h.Input == nil:
		return "the input of its round is missing"
	case round.IsLater() && !slices.ContainsFunc(h.Earlier, isMarker):
		return fmt.Sprintf("its step %q is missing, so an older release could run its first round again", flowstore.ContinuedName)
	}
	return ""
}

// checkEarlierSteps verifies steps of ended rounds. Any of them can be deleted already.
func checkEarlierSteps(h flowstore.History) string {
	for _, step := range h.Earlier {
		switch detail := checkKind(step); {
		case isMarker(step):
		case detail != "":
			return fmt.Sprintf("in round %d, %s", step.Round, detail)
		case step.IsIrreversible:
			return fmt.Sprintf("step %q of round %d is irreversible, though its round has ended", step.Name, step.Round)
		case step.Child == nil && step.Round < h.Round.Number-1:
			return fmt.Sprintf("step %q of round %d was not deleted with its round", step.Name, step.Round)
		}
	}
	return ""
}

// checkInbox verifies that a run finds the signals of its round, and no others. Release 1d212f7b sends signals without an entry, which
// they get when they carry over.
func checkInbox(f storedFlow) string {
	listed := 0
	for _, signal := range f.Signals {
		entry, hasEntry := f.inbox[flowstore.InboxKey(signal.Position)]
		switch {
		case hasEntry && entry.Key == signal.Key:
			listed++
		case !hasEntry && signal.Position <= f.Round.Signals:
			return fmt.Sprintf("signal %q has carried over, and is not in its inbox", signal.Name)
		}
	}
	if listed < len(f.inbox) {
		return "its inbox has an entry without a signal"
	}
	return ""
}

// checkClosed verifies that each signal which stays closed has both of its receipts.
func checkClosed(f storedFlow) string {
	kept := 0
	for _, closed := range f.Closed {
		switch {
		case closed.Round >= f.Round.Number || closed.Number > f.Round.Closed:
			return fmt.Sprintf("signal %q is closed by a round that has not ended", closed.Signal)
		case f.closedOrder[flowstore.InboxKey(closed.Number)] != closed:
			return fmt.Sprintf("the closed signal %q is not in the list of those, so it would never be deleted", closed.Signal)
		case f.Round.Keeps(closed):
			kept++
		}
	}
	if kept != min(f.Round.Closed, flowstore.MostClosed) {
		return "it has not as many closed signals as it counts, so one could be sent again"
	}
	return ""
}
