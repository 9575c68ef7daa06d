package selection

import (
	"slices"
	"strings"
)

// A job that keeps failing and a busy flow get a new epoch every few seconds, so an operator could never decide about
// them as they were seen. Their ops.Item.Seen therefore has up to four marks, and each action compares the one that it
// depends on. Other records have only the first. If a mark is missing or empty, the first one stands in for it. The
// last mark counts only for a decision that asks for it: see [IsUndoOfSameCourse].
const (
	exactMark  = iota // any attempt changes it
	streakMark        // it stays while the job does nothing but fail, also during an attempt
	causeMark         // it stays while the job fails with errors of one group; a job has none during an attempt
	undoMark          // it stays while a flow advances, or while it fails at one step with errors of one group
)

const markSeparator = "."

// A flow that goes on gets a new epoch with each run. So its unread signals have a mark of their own, which follows the others.
const (
	signalsSeparator = "-unread-"
	dismiss          = "dismiss"
)

// WithSignals returns a Seen with the mark on which a dismissal depends.
func WithSignals(seen, mark string) string { return seen + signalsSeparator + mark }

// undo is ops.Undo.
const undo = "undo"

// ending are the actions that end a job: ops.Cancel, ops.Undo and ops.Abort.
var ending = []string{"cancel", undo, "abort"}

// JoinMarks returns the Seen of a job that is failing. cause can be empty.
func JoinMarks(exact, streak, cause string) string {
	return strings.TrimSuffix(exact+markSeparator+streak+markSeparator+cause, markSeparator)
}

// WithUndo returns a Seen with the mark for [IsUndoOfSameCourse]. Call it before [WithSignals].
func WithUndo(seen, mark string) string {
	marks := make([]string, undoMark+1)
	copy(marks, strings.Split(seen, markSeparator))
	marks[undoMark] = mark
	return strings.Join(marks, markSeparator)
}

// MarkFor returns the part of a Seen on which an action depends.
func MarkFor(action, seen string) string {
	seen, signals, hasSignals := strings.Cut(seen, signalsSeparator)
	marks := strings.Split(seen, markSeparator)
	has := func(mark int) bool { return mark < len(marks) && marks[mark] != "" }
	switch {
	case action == dismiss && hasSignals:
		return signals
	case action == run && has(streakMark):
		return marks[streakMark]
	case slices.Contains(ending, action) && has(causeMark):
		return marks[causeMark]
	}
	return marks[exactMark]
}

// IsAsSeen reports whether a record is still what an operator has seen, as far as an action depends on it.
func IsAsSeen(action, seen, now string) bool {
	if MarkFor(action, seen) == MarkFor(action, now) {
		return true
	}
	// The two can have different sets of marks, because the marks depend on the state. A signal can arrive without a
	// new epoch, so the exact mark says nothing about a dismissal.
	return action != dismiss && MarkFor("", seen) == MarkFor("", now)
}

// IsUndoOfSameCourse reports whether the action undoes a flow that has done nothing but advance since it was seen, or
// nothing but fail in the same way. That is enough for a decision with ops.Decision.MayHaveAdvanced. Whether the flow
// runs or waits, and what it waits for, then doesn't matter.
func IsUndoOfSameCourse(action, seen, now string) bool {
	mark := undoMarkOf(seen)
	return action == undo && mark != "" && mark == undoMarkOf(now)
}

// undoMarkOf returns "" if a Seen has no such mark.
func undoMarkOf(seen string) string {
	seen, _, _ = strings.Cut(seen, signalsSeparator)
	if marks := strings.Split(seen, markSeparator); len(marks) > undoMark {
		return marks[undoMark]
	}
	return ""
}

// Vary returns a Seen in which change has replaced each mark, so that the record has changed for every action.
func Vary(seen string, change func(mark string) string) string {
	marks := strings.Split(seen, markSeparator)
	for n, mark := range marks {
		if mark != "" {
			marks[n] = change(mark)
		}
	}
	return strings.Join(marks, markSeparator)
}
