package rows

import (
	"context"
	"slices"

	"github.com/countersign/countersign/store"
)

// A rowScript says what goes wrong in a delivery, and what its handler makes of errors.
type rowScript struct {
	event string // for failures, as in "the context ends"

	// disturb, unless it is nil, is called by the first run that reaches the position. Its error counts as that of a statement. A
	// backend may run the body again, and then nothing disturbs it, unless isLasting is set.
	disturb   func(ctx context.Context, tx store.Backend) error
	at        rowPosition
	isLasting bool

	reaction reaction
	cause    string // the likely one, if the promise is broken
}

func (s rowScript) String() string {
	event := s.event
	if s.disturb != nil {
		event += " " + s.at.String()
	}
	return event + ", and the handler " + s.reaction.String()
}

// A reaction is what a handler does with the error of a step.
type reaction int

const (
	returnsErrors reaction = iota
	ignoresErrors
	refusesAfterErrors
)

var allReactions = []reaction{returnsErrors, ignoresErrors, refusesAfterErrors}

func (r reaction) String() string {
	return [...]string{"returns each error", "ignores errors and goes on", "turns an error into a refusal"}[r]
}

// A rowPart is one thing that a run writes.
type rowPart struct {
	name   string // for failures
	suffix string // of its id
}

// A handler writes the first three parts in this order, and the library stores its answer. The transaction around once.In adds a row
// on each side.
var (
	firstRow    = rowPart{"the first row", "first"}
	followUpJob = rowPart{"the follow-up job", "job"}
	secondRow   = rowPart{"the second row", "second"}
	theAnswer   = rowPart{"the answer", "answer"}
	rowBeforeIn = rowPart{"the row that precedes once.In", "before"}
	rowAfterIn  = rowPart{"the row that follows once.In", "after"}
)

// handlerParts returns what a handler writes itself.
func (s *rowSession) handlerParts() []rowPart {
	if s.hasJobs {
		return []rowPart{firstRow, followUpJob, secondRow}
	}
	return []rowPart{firstRow, secondRow}
}

// A rowPosition is a moment in a transaction: just before a part is written, or just after.
type rowPosition struct {
	part    rowPart
	isAfter bool
}

func justBefore(part rowPart) rowPosition { return rowPosition{part: part} }
func justAfter(part rowPart) rowPosition  { return rowPosition{part: part, isAfter: true} }

func (p rowPosition) String() string {
	if p.isAfter {
		return "after " + p.part.name
	}
	return "before " + p.part.name
}

// positions returns each moment at which the user's code runs between two steps of a transaction.
func (s *rowSession) positions(way rowWay) []rowPosition {
	all := []rowPosition{justBefore(firstRow)}
	for _, part := range s.handlerParts() {
		all = append(all, justAfter(part))
	}
	if way == throughOnceIn {
		all = append(all, justBefore(rowBeforeIn), justAfter(rowBeforeIn), justBefore(rowAfterIn), justAfter(rowAfterIn))
	}
	return all
}

// possible returns those reactions that are possible at a position. Only the handler of a message can refuse.
func (way rowWay) possible(reactions []reaction, at rowPosition) []reaction {
	isInHandler := way != throughAtomically && at.part != rowBeforeIn && at.part != rowAfterIn
	return slices.DeleteFunc(slices.Clone(reactions), func(r reaction) bool { return r == refusesAfterErrors && !isInHandler })
}
