package flowstore

import (
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/digest"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/receipt"
)

// A Closing says that a wait closes its signal. The signal is closed once that step has an outcome, has a signal to take, or has
// reached its deadline. It has a receipt of its own, because release 1d212f7b drops unknown fields when it writes a step or the head.
//
// Without a Step, the signal is open again, because the code has changed that wait into a plain one.
type Closing struct {
	Signal string `json:"signal"`
	Step   string `json:"step"`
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
		h.Steps[i].IsClosing = isClosing[step.Name]
	}
}

// IsAfterDeadline reports whether a signal that was sent at this time is too late for an Await.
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

// A Dismissal says that an operator has dealt with the unread signals of a flow.
type Dismissal struct {
	Operator string    `json:"operator"`
	Reason   string    `json:"reason,omitzero"`
	At       time.Time `json:"at"`
}

// Unread is a flow that has ended with unread signals.
type Unread struct {
	Flow    Ref
	Signals int
}

// LogUnread says that a flow has ended with unread signals. log names the flow, and signals has the name of each one.
func LogUnread(log *slog.Logger, signals []string) {
	const mostNamed = 8
	names := slices.Compact(slices.Sorted(slices.Values(signals)))
	log.Warn("flow: a flow has ended with unread signals", "unread", len(signals), "signals", strings.Join(names[:min(len(names), mostNamed)], ", "))
}

// An UnreadEntry lists a flow that has ended with unread signals, until an operator dismisses them. It is a receipt whose key has a
// reserved name in the place of a job's id, so the entries of one trigger are one range, in the order of their jobs' numbers.
//
// An entry is only a hint. Release 1d212f7b writes none when it ends a flow, and leaves it when it prunes or erases one.
type UnreadEntry struct {
	Signals int `json:"signals"`
}

const (
	unreadPrefix = ReservedPrefix + "unread:"
	unreadEffect = "countersign/unread/"
)

// UnreadKey returns the key of a flow's [UnreadEntry]. number and job are those of its job.
func UnreadKey(scope countersign.Scope, trigger string, number uint64, job string) receipt.Key {
	return receipt.Key{Namespace: jobstep.Namespace(scope), Occurrence: unreadPrefix + trigger, Effect: fmt.Sprintf("%s%020d/%s", unreadEffect, number, job)}
}

// ParseUnreadKey is the inverse of [UnreadKey]. isEntry is false for other keys.
func ParseUnreadKey(key receipt.Key) (number uint64, job string, isEntry bool) {
	rest, isReserved := strings.CutPrefix(key.Effect, unreadEffect)
	if !isReserved || !strings.HasPrefix(key.Occurrence, unreadPrefix) {
		return 0, "", false
	}
	digits, job, _ := strings.Cut(rest, "/")
	number, err := strconv.ParseUint(digits, 10, 64)
	return number, job, err == nil
}

// IsUnreadKey reports whether a key is that of an [UnreadEntry].
func IsUnreadKey(key receipt.Key) bool {
	_, _, isEntry := ParseUnreadKey(key)
	return isEntry
}

// DecodeUnreadEntry reads a receipt that has such a key.
func DecodeUnreadEntry(r receipt.Receipt) (e UnreadEntry, err error) {
	err = decode(r, &e)
	return e, err
}
