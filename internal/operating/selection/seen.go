package selection

import (
	"slices"
	"strings"
)

// A job that keeps failing gets a new epoch every few seconds, so an operator could never decide about it as it was seen. Its
// ops.Item.Seen therefore has up to three marks, and each action compares the one that it depends on. Other records have only the first.
const (
	exactMark  = iota // any attempt changes it
	streakMark        // it stays while the job does nothing but fail, also during an attempt
	causeMark         // it stays while the job fails with errors of one group; a job has none during an attempt
)

const markSeparator = "."

// A flow that goes on gets a new epoch with each run. So its unread signals have a mark of their own, which follows the others.
const (
	signalsSeparator = "-unread-"
	dismiss          = "dismiss"
)

// WithSignals returns a Seen with the mark on which a dismissal depends.
func WithSignals(seen, mark string) string { return seen + signalsSeparator + mark }

// ending are the actions that end a job: ops.Cancel, ops.Undo and ops.Abort.
var ending = []string{"cancel", "undo", "abort"}

// JoinMarks returns the Seen of a job that is failing. cause can be empty.
func JoinMarks(exact, streak, cause string) string {
	return strings.TrimSuffix(exact+markSeparator+streak+markSeparator+cause, markSeparator)
}

// MarkFor returns the part of a Seen on which an action depends.
func MarkFor(action, seen string) string {
	seen, signals, hasSignals := strings.Cut(seen, signalsSeparator)
	marks := strings.Split(seen, markSeparator)
	switch {
	case action == dismiss && hasSignals:
		return signals
	case action == run && len(marks) > streakMark:
		return marks[streakMark]
	case slices.Contains(ending, action) && len(marks) > causeMark:
		return marks[causeMark]
	}
	return marks[exactMark]
}

// IsAsSeen reports whether a record is still what an operator has seen, as far as an action depends on it.
func IsAsSeen(action, seen, now string) bool {
	exactThen, _, _ := strings.Cut(seen, markSeparator)
	exactNow, _, _ := strings.Cut(now, markSeparator)
	return exactThen == exactNow || MarkFor(action, seen) == MarkFor(action, now)
}

// Vary returns a Seen in which change has replaced each mark, so that the record has changed for every action.
func Vary(seen string, change func(mark string) string) string {
	marks := strings.Split(seen, markSeparator)
	for n, mark := range marks {
		marks[n] = change(mark)
	}
	return strings.Join(marks, markSeparator)
}
