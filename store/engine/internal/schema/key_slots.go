package schema

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"slices"

	"github.com/countersign/countersign/occurrence"
)

// A Slot is the value of the column at for the ready jobs with one priority and one limit key. It is stored format: see
// "The column at" in ARCHITECTURE.md.
type Slot int64

const (
	hashBits = 38 // more would make a slot longer than the 18 digits of a page's cursor
	hashes   = 1 << hashBits

	// LastSlot is after all slots, and before the ready jobs without a limit key.
	LastSlot Slot = -hashes
)

// SlotOf returns the slot of a job. The hash depends on the queue's random key, so that nobody can choose a key that meets another.
// No key has the hash 0: that slot stands for the jobs without one when keys take turns.
func SlotOf(queue int64, priority int, limitKey string) Slot {
	first := -Slot(priority+occurrence.MaxPriority+2) * hashes
	if limitKey == "" {
		return first
	}
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint64(nil, uint64(queue)), limitKey...))
	return first + max(Slot(binary.BigEndian.Uint64(sum[:])%hashes), 1)
}

// First returns the first slot with the same priority.
func (s Slot) First() Slot { return s &^ (hashes - 1) }

// Last returns the last slot with the same priority.
func (s Slot) Last() Slot { return s | (hashes - 1) }

// Priority returns that of the slot's jobs.
func (s Slot) Priority() int { return int(-s.First()/hashes) - occurrence.MaxPriority - 2 }

// IsInSlot reports whether the job is in the slot of a limit key. It needs the columns phase and at.
func (r *OccurrenceRow) IsInSlot() bool { return r.Phase == Ready && isSlot(r.At) }

func isSlot(at int64) bool { return at > LastRequeued && Slot(at) < LastSlot }

// ReadyAt returns the column at of a ready job that is not blocked. It needs the columns priority, limit_key, due_at and acts.
func (r *OccurrenceRow) ReadyAt() int64 {
	switch {
	case r.LimitKey != "":
		return int64(SlotOf(r.Queue, r.Priority, r.LimitKey))
	case r.DecodeActs().IsRequeued:
		return r.requeuedAt()
	}
	return -int64(r.Priority)
}

// ReadyPriority returns the priority that the column at gives a ready job. For a requeued one, it needs the column priority.
func (r *OccurrenceRow) ReadyPriority() int {
	switch {
	case r.Section() == RequeuedSection:
		return r.Priority
	case r.IsInSlot():
		return Slot(r.At).Priority()
	case r.IsBlocked():
		return int(BlockedOffset - r.At)
	}
	return int(-r.At)
}

// KeyTurns are the slots that claims have served last in a trigger, one for each recent priority, the newest first. The next claim
// begins behind them, so keys take turns over all workers. Those of the lowest priorities follow: backlogs are there, and any number of
// higher priorities can come between two of their jobs.
type KeyTurns []Slot

const (
	recentKeyTurns = 8
	lowestKeyTurns = 8
)

// DecodeKeyTurns reads the column key_turns.
func DecodeKeyTurns(column []byte) (turns KeyTurns) {
	for ; len(column) >= 8; column = column[8:] {
		turns = append(turns, Slot(binary.BigEndian.Uint64(column)))
	}
	return turns
}

// Encode returns the value of the column.
func (turns KeyTurns) Encode() (column []byte) {
	for _, s := range turns {
		column = binary.BigEndian.AppendUint64(column, uint64(s))
	}
	return column
}

// With returns the turns after a slot was served.
func (turns KeyTurns) With(served Slot) KeyTurns {
	others := slices.DeleteFunc(slices.Clone(turns), func(s Slot) bool { return s.First() == served.First() })
	all := append(KeyTurns{served}, others...)
	older := all[min(len(all), recentKeyTurns):]
	slices.SortFunc(older, func(a, b Slot) int { return cmp.Compare(a.Priority(), b.Priority()) })
	return all[:min(len(all), recentKeyTurns+lowestKeyTurns)]
}

// Distance orders the slots of a priority by their turns. The one that was served last has the greatest.
func (turns KeyTurns) Distance(s Slot) int64 {
	served := s.Last()
	if i := slices.IndexFunc(turns, func(other Slot) bool { return other.First() == s.First() }); i >= 0 {
		served = turns[i]
	}
	return int64(s-served-1) & (hashes - 1)
}
