package flowstore

import (
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
)

// # Rounds
//
// All rounds of a flow are receipts of one job. The steps of the first round are stored under their names. Those of a later one have
// the round in front of the name, so each round has its own idempotency keys, calls and children. The transaction that ends a round:
//
//   - writes the next [Round] and its input;
//   - takes the values out of the signals that the round has taken. Their receipts stay as [TakenSignal], so a repeated id is known;
//   - gives each other signal an [InboxEntry];
//   - turns each [Closing] into a [Closed].
//
// The keys are ordered so that one range has nearly all that a run needs, and nothing that grows with the number of rounds. It
// begins with the round's first step. The inbox leads to the signals, and the steps to their calls and closings.
//
// The end of the first round also stores the step [ContinuedName], which stays as long as the flow. Verify requires it.

// A Round is the current round of a flow. The first one has no receipt.
type Round struct {
	Number  int       `json:"number"` // from 1
	BeganAt time.Time `json:"began_at"`

	Signals   int `json:"signals,omitzero"`     // how many had been sent when it began
	Spent     int `json:"spent,omitzero"`       // how many of those were taken in earlier rounds, or were dismissed
	SpentUpTo int `json:"spent_up_to,omitzero"` // the inbox has no entry up to this position

	// A signal is overlooked if it has one of these names, and at most this position: the whole previous round has not waited for it.
	Overlooked     []string   `json:"overlooked,omitzero"` // sorted
	OverlookedUpTo int        `json:"overlooked_up_to,omitzero"`
	Dismissed      *Dismissal `json:"dismissed,omitzero"` // of those signals

	Closed       int `json:"closed,omitzero"`        // how many signals all earlier rounds have closed
	ClosedBefore int `json:"closed_before,omitzero"` // the same without the previous round

	// Idle is how many rounds in a row have just ended that have not waited, taken a signal or worked for a minute.
	Idle int `json:"idle,omitzero"`

	// FollowsWork says that the previous round has neither waited nor taken a signal, but has worked for a minute.
	FollowsWork bool `json:"follows_work,omitzero"`

	FiredDeadlines []time.Time `json:"fired,omitzero"` // of the previous round: see [FiredDeadlines]
}

// mostFiredDeadlines keeps the receipt of a round small.
const mostFiredDeadlines = 16

// FiredDeadlines returns the last deadlines of a First that have fired in a round, and after which it has neither waited nor taken a
// signal. steps are in the order of the history.
func FiredDeadlines(steps []*Step) (fired []time.Time) {
	var firedAt time.Time // of the last one
	for _, step := range steps {
		if step.Position == 0 {
			continue
		}
		if step.hasPausedSince(firedAt) {
			fired = nil
		}
		if step.Kind == KindFirst && step.hasTimedOut() {
			fired = append(fired, step.Until)
			firedAt = step.At
		}
	}
	return fired[max(len(fired)-mostFiredDeadlines, 0):]
}

func (s Step) hasTimedOut() bool {
	return !s.Until.IsZero() && s.Outcome != nil && s.Outcome.Failure != nil && s.Outcome.Winner == Source{}
}

// shortestWaitForChildren tells a pause from a child that only makes the round's call, which is the usual way to limit that call.
const shortestWaitForChildren = time.Minute

// hasPausedSince reports whether a step that is over has taken a signal, or has waited for children or for a time after t.
func (s Step) hasPausedSince(t time.Time) bool {
	switch s.Kind {
	case KindWait:
		return s.At.Sub(t) >= shortestWaitForChildren
	case KindSleep:
		return s.Until.After(t)
	case KindAwait, KindFirst:
		return !s.hasTimedOut() || s.Until.After(t)
	default:
		return false
	}
}

// FirstRound is the round of a flow that has not continued.
func FirstRound() Round { return Round{Number: 1} }

// IsLater reports whether the flow has continued.
func (r Round) IsLater() bool { return r.Number > 1 }

// Overlooks reports whether a signal that is not taken has been there for a whole round which has not waited for its name.
func (r Round) Overlooks(signal Signal) bool {
	_, hasName := slices.BinarySearch(r.Overlooked, signal.Name)
	return hasName && signal.Position <= r.OverlookedUpTo
}

// ShortestIdleRound is how long a round lasts at least that has neither waited nor taken a signal.
const ShortestIdleRound = time.Second

// ContinuedName is the name of the step that follows the last one of the first round.
const ContinuedName = ReservedPrefix + "continued"

// endedSuffix is what release 6918a618 appends to the stored kind of some steps when their round ends. Decoding removes it.
const endedSuffix = " of an ended round"

const roundPrefix = ReservedPrefix + "round:"

// StepKey returns the name under which a step of a round is stored. The keys of later rounds sort by their numbers.
func StepKey(round int, name string) string {
	if round <= 1 {
		return name
	}
	return fmt.Sprintf("%s%012d:%s", roundPrefix, round, name)
}

// ParseStepKey is the inverse of [StepKey].
func ParseStepKey(key string) (round int, name string) {
	rest, isLater := strings.CutPrefix(key, roundPrefix)
	if !isLater {
		return 1, key
	}
	digits, name, _ := strings.Cut(rest, ":")
	round, err := strconv.Atoi(digits)
	if err != nil {
		return 1, key
	}
	return round, name
}

// Key returns the name under which the step is stored. Its idempotency key, its call and the id of its child derive from that.
func (s Step) Key() string { return StepKey(s.Round, s.Name) }

// TakenSignal is what stays in the receipt of a signal that an ended round has taken, or that was dismissed. Retention deletes it.
const TakenSignal = "{}"

// An InboxEntry leads to a signal of a later round, because the keys of signals have no order. Release 1d212f7b has stored signals without
// one. Then there are fewer entries than the head and the round count, and readers look at all signals.
type InboxEntry struct {
	Key string `json:"key"` // see [SignalKey]
}

// InboxKey returns the name in the key of an entry's receipt.
func InboxKey(position int) string { return fmt.Sprintf("%012d", position) }

// MostClosed is how many of the signals that earlier rounds have closed stay closed.
const MostClosed = 1_000

// A Closed is a signal that an earlier round has closed. It has two receipts: one under its [ClosingKey], and one under the
// [InboxKey] of its number, by which the oldest are found and deleted.
type Closed struct {
	Signal string `json:"signal"`
	Round  int    `json:"round"`
	Number int    `json:"number"` // among all closed signals of the flow, from 1
}

// Keeps reports whether a signal is still among those that stay closed.
func (r Round) Keeps(c Closed) bool { return c.Number > max(r.Closed-MostClosed, 0) }

// A Status is the value that a flow's handler has set last.
type Status struct {
	Value json.RawMessage `json:"value"`

	// Round and Place say where the handler has set it, so that a replay does not move it back. Place is twice the number of steps
	// before that point, and one more inside the function of a step.
	Round int `json:"round"`
	Place int `json:"place"`

	At time.Time `json:"-"`
}

// IsBefore reports whether the status was set at an earlier point than another one.
func (s Status) IsBefore(other Status) bool {
	return s.Round < other.Round || (s.Round == other.Round && s.Place < other.Place)
}
