package deadletter

import (
	"cmp"
	"slices"
	"time"
)

// A Position says when a letter has its turn among those that are replayed.
type Position struct {
	SentAt  time.Time // of its message, or FirstAt if the broker has not told
	FirstAt time.Time // when it first became a dead letter
	KeptAt  time.Time
	Key     string
	Letter  string
}

// PositionOf returns the position of a letter. Each failed replay moves its KeptAt, which must not make it younger. So
// firstAt is when its delivery was first refused, or else when its gate received it. It is zero if neither is stored.
func PositionOf(h Head, firstAt time.Time) Position {
	if firstAt.IsZero() || firstAt.After(h.KeptAt) {
		firstAt = h.KeptAt
	}
	return Position{SentAt: cmp.Or(h.PublishedAt, firstAt), FirstAt: firstAt, KeptAt: h.KeptAt, Key: h.Key, Letter: h.ID}
}

// Compare sorts the oldest first. No two letters are equal, so all consumers agree on the order.
func (p Position) Compare(other Position) int {
	return cmp.Or(
		p.SentAt.Compare(other.SentAt), p.FirstAt.Compare(other.FirstAt), p.KeptAt.Compare(other.KeptAt),
		cmp.Compare(p.Key, other.Key), cmp.Compare(p.Letter, other.Letter),
	)
}

// namesPerTake is how many names of marks a consumer lists for each take, on average and at most.
const namesPerTake = 100

// A Worklist is what one consumer knows of its handler's marks. Marks are stored under hashes, so only a read of all of
// them finds the oldest. The consumer remembers the result, which keeps the cost of a replay linear:
//
//  1. It lists the names of the marks, reads those that are new, and adds each to the [Line] of its order key.
//  2. It tries only the first mark of each line, and reads that again before. It drops a mark that has ended, whatever
//     the result was. While a mark is leased or rests, its line waits. So consumers need not know of each other.
//  3. It lists the names again when it has no marks left, and when the list [Worklist.IsStale].
//
// A listing is no snapshot. While an operator marks letters in their order, it can have a later mark and miss an
// earlier one. So a mark is taken only after a second listing, which has all marks that were made before it.
//
// The zero value is empty. It is not safe for concurrent use.
type Worklist struct {
	Lines []*Line

	byName   map[string]*Entry
	byKey    map[string]*Line
	listedAt time.Time // zero while a listing is incomplete
	takes    int       // since then
}

// A Line has the marks of one order key, or one mark without such a key.
type Line struct {
	entries  []*Entry
	isSorted bool
}

// An Entry is a mark in a [Worklist].
type Entry struct {
	Name     string
	OrderKey string
	Position Position
	IsHeld   bool // when it was last read. Then it goes first, so that no other letter of its key runs beside it

	IsConfirmed bool // a second listing has had it
}

// IsStale reports whether to list the marks before the next take. With up to [namesPerTake] marks, that is always so.
func (w *Worklist) IsStale() bool {
	return w.takes*namesPerTake >= len(w.byName) || time.Since(w.listedAt) >= MarkPoll
}

// CountTake counts a request for a mark.
func (w *Worklist) CountTake() { w.takes++ }

// Update takes the names of all stored marks, and has the new ones read. read can leave some out.
func (w *Worklist) Update(names []string, read func(names []string) ([]Entry, error)) error {
	w.listedAt = time.Time{}
	known := make(map[string]*Entry, len(names))
	var unknown []string
	for _, name := range names {
		if e := w.byName[name]; e != nil {
			e.IsConfirmed = true
			known[name] = e
		} else {
			unknown = append(unknown, name)
		}
	}
	w.byName = known
	w.byKey = map[string]*Line{}
	w.Lines = slices.DeleteFunc(w.Lines, func(l *Line) bool {
		l.entries = slices.DeleteFunc(l.entries, func(e *Entry) bool { return known[e.Name] != e })
		if len(l.entries) > 0 && l.entries[0].OrderKey != "" {
			w.byKey[l.entries[0].OrderKey] = l
		}
		return len(l.entries) == 0
	})
	added, err := read(unknown)
	if err != nil {
		return err
	}
	slices.SortFunc(added, func(a, b Entry) int { return a.Position.Compare(b.Position) })
	for n := range added {
		w.add(&added[n])
	}
	w.listedAt, w.takes = time.Now(), 0
	return nil
}

// add leaves the line unsorted. Another consumer may have taken its first mark since that was read.
func (w *Worklist) add(e *Entry) {
	line := w.byKey[e.OrderKey]
	if line == nil {
		line = &Line{}
		w.Lines = append(w.Lines, line)
	}
	if e.OrderKey != "" {
		w.byKey[e.OrderKey] = line
	}
	line.entries = append(line.entries, e)
	line.isSorted = false
	w.byName[e.Name] = e
}

// Forget drops the first mark of a line, which has ended. If its letter is marked again, the mark is new.
func (w *Worklist) Forget(l *Line) {
	delete(w.byName, l.First().Name)
	l.Skip()
}

// First returns nil if the line is empty.
func (l *Line) First() *Entry {
	if len(l.entries) == 0 {
		return nil
	}
	return l.entries[0]
}

// Skip drops the first mark, which is for another sort of consumer. Listings don't add it again.
func (l *Line) Skip() { l.entries = l.entries[1:] }

// ConfirmFirst sorts the line, and reports whether its first mark has stayed the first. Call it after a read has
// shown that this mark is free.
func (l *Line) ConfirmFirst() bool {
	first := l.First()
	if l.isSorted && !first.IsHeld {
		return true
	}
	first.IsHeld = false
	slices.SortFunc(l.entries, func(a, b *Entry) int {
		switch {
		case a.IsHeld == b.IsHeld:
			return a.Position.Compare(b.Position)
		case a.IsHeld:
			return -1
		}
		return 1
	})
	l.isSorted = true
	return l.First() == first
}
