package search

import (
	"cmp"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/engine/internal/limits"
	"github.com/countersign/countersign/store/engine/internal/schema"
)

// A Line is the triggers of a queue that have the same named limits. It is what has a turn, so without limits that is the queue. With one
// turn for all its kinds, a queue that keeps getting other jobs would always be the last to ask for a scarce limit, and never get it.
// Within a line that has limits, the kinds are served round-robin by the same stored turns.
type Line struct {
	Queue  int64
	limits string // see [limits.Seen.NamesOf]
}

// LineOf returns the line of a trigger.
func LineOf(seen limits.Seen, key schema.QueueTriggerKey) Line {
	return Line{key.Queue, seen.NamesOf(key.Trigger)}
}

// sharesLimitWith reports whether two lines have a limit in common.
func (l Line) sharesLimitWith(other Line) bool {
	names := strings.Split(other.limits, "\x00")
	return l.limits != "" && slices.ContainsFunc(strings.Split(l.limits, "\x00"), func(name string) bool { return slices.Contains(names, name) })
}

// limitFronts has, for each named limit, the queue that is the first to wait for it.
type limitFronts map[string]int64

// join adds the next line, and reports whether another queue is ahead of it at one of its limits.
func (f limitFronts) join(l Line) (isBehindOthers bool) {
	if l.limits == "" {
		return false
	}
	for name := range strings.SplitSeq(l.limits, "\x00") {
		front, ok := f[name]
		if !ok {
			f[name] = l.Queue
		} else if front != l.Queue {
			isBehindOthers = true
		}
	}
	return isBehindOthers
}

// Compare orders lines by their queues and limits.
func (l Line) Compare(other Line) int {
	return cmp.Or(cmp.Compare(l.Queue, other.Queue), cmp.Compare(l.limits, other.limits))
}
