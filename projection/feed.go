package projection

import (
	"context"
	"iter"
	"strconv"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/checkpoints"
)

// Moved is the type of the events in the feed.
const Moved = "owner-moved"

// Feed returns the sequence of all owners that have moved: the feed. Every store has it. Each owner is one event,
// whose source is the owner's id and whose content is its position as a number. When the owner moves again, its event
// gets a new number at the end. So you find the owners that have moved since you looked last, however many there
// are, and a new reader finds each owner once.
//
// You can read, follow and observe it like any sequence of the event log: see
// [github.com/countersign/countersign/eventlog.NewObserver]. A commit that becomes visible late gets a later number, so
// none is missed. Numbers have gaps. You can filter by the source, and not append to it.
func Feed() eventlog.Sequence {
	return checkpoints.Feed()
}

// A Move says that an owner has reached a position.
type Move struct {
	Number   uint64 // in the feed
	Owner    string
	Position uint64
}

// Moves returns the owners that have moved, from a number of the feed on. It ends where the feed ends. To go on later,
// begin with the last number plus one.
func Moves(ctx context.Context, s eventlog.Reader, from uint64) iter.Seq2[Move, error] {
	return func(yield func(Move, error) bool) {
		for e, err := range eventlog.Events(ctx, s, eventlog.ReadEvents{Sequence: Feed(), From: from}) {
			var m Move
			if err == nil {
				m, err = moveOf(e)
			}
			if !yield(m, err) || err != nil {
				return
			}
		}
	}
}

func moveOf(e eventlog.Recorded) (Move, error) {
	position, err := strconv.ParseUint(string(e.Content), 10, 64)
	return Move{Number: e.Number, Owner: e.Source, Position: position}, err
}
