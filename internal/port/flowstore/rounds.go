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
// The end of the first round also stores the step [ContinuedName], which stays as long as the flow. Verify requires it, also in
// release 6918a618.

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

	Idle int `json:"idle,omitzero"` // how many rounds in a row have just ended that have neither waited nor taken a signal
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
