package flowstore

import (
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/receipt"
)

// A Closing says that a wait closes its signal. The signal is closed once that step has an outcome, has a signal to
// take, or has reached its deadline. It has a receipt of its own.
//
// Without a Step, the signal is open again, because the code has changed that wait into a plain one.
type Closing struct {
	Signal string `json:"signal"`
	Step   string `json:"step"` // its key
}

// ClosingKey returns the name in the key of a closing's receipt. Erasure keeps that key, so it does not show the signal's name.
func ClosingKey(signal string) string { return digest.Of("countersign/flow-closing/v1", signal)[:32] }

// DecodeClosing reads a receipt of the kind [jobstep.FlowClosing] that is not erased.
func DecodeClosing(r receipt.Receipt) (c Closing, err error) {
	err = decode(r, &c)
	return c, err
}

func (h *History) markClosingSteps() {
	if len(h.Closings) == 0 {
		return
	}
	isClosing := map[string]bool{}
	for _, closing := range h.Closings {
		isClosing[closing.Step] = true
	}
	for i, step := range h.Steps {
		h.Steps[i].IsClosing = isClosing[step.Key()]
	}
}

// IsAfterDeadline reports whether a signal that was sent at this time is too late for an Await or a First.
func (s Step) IsAfterDeadline(sent time.Time) bool { return !s.Until.IsZero() && sent.After(s.Until) }

// Untaken returns the signals that no step has taken, in the order of the history.
func (h History) Untaken() (untaken []Signal) {
	isTaken := map[int]bool{}
	for _, step := range h.Steps {
		if step.Outcome != nil && step.Outcome.Signal > 0 {
			isTaken[step.Outcome.Signal] = true
		}
	}
	for _, signal := range h.Signals {
		if !isTaken[signal.Position] {
			untaken = append(untaken, signal)
		}
	}
	return untaken
}

// Unread returns the signals that need attention once the flow's job has ended: those that were not taken, and not declared as ones
// that may be left unread. A dismissal does not change them.
func (h History) Unread() []Signal {
	return slices.DeleteFunc(h.Untaken(), func(s Signal) bool { return s.MayBeUnread })
}

// Overlooked returns the signals of an unfinished flow that a dismissal deletes: see [Round.Overlooks]. Those that were not declared as
// ones that may be left unread need attention.
func (h History) Overlooked() []Signal {
	return slices.DeleteFunc(h.Untaken(), func(s Signal) bool { return !h.Round.Overlooks(s) })
}

// AwaitedSignals returns the names of the signals that the step waits for, or has waited for.
func (s Step) AwaitedSignals() (names []string) {
	if s.Kind == KindAwait {
		return []string{s.Of}
	}
	for _, source := range s.Sources {
		if source.Signal != "" {
			names = append(names, source.Signal)
		}
	}
	return names
}

// A Dismissal says that an operator has dealt with the unread signals of a flow.
type Dismissal struct {
	Operator string    `json:"operator"`
	Reason   string    `json:"reason,omitzero"`
	At       time.Time `json:"at"`
}

// Unread is a flow that has ended with unread signals, or that goes on with overlooked ones.
type Unread struct {
	Flow    Ref
	Signals int
}

// LogUnread says that a flow has ended with unread signals. log names the flow, and signals has the name of each one.
func LogUnread(log *slog.Logger, signals []string) {
	log.Warn("flow: a flow has ended with unread signals", "unread", len(signals), "signals", someNames(signals))
}

// LogOverlooked says that a whole round has not waited for some signals. log names the flow, and signals has the name of each one.
func LogOverlooked(log *slog.Logger, signals []string) {
	log.Warn("flow: a flow has unread signals for which a whole round has not waited", "unread", len(signals), "signals", someNames(signals))
}

func someNames(signals []string) string {
	const mostNamed = 8
	names := slices.Compact(slices.Sorted(slices.Values(signals)))
	return strings.Join(names[:min(len(names), mostNamed)], ", ")
}

// An UnreadEntry lists a flow with unread signals, until an operator dismisses them or the flow takes them.
//
// An entry is only a hint. Release 1d212f7b writes none when it ends a flow, and leaves it when it prunes or erases one.
type UnreadEntry struct {
	Signals int `json:"signals"`
}

// DecodeUnreadEntry reads a receipt of the list [ListOfUnread].
func DecodeUnreadEntry(r receipt.Receipt) (e UnreadEntry, err error) {
	err = decode(r, &e)
	return e, err
}
