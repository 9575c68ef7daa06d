package limits

import (
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/txn"
)

// Hints are what a process has last seen of the limits in each event store. They only say what to read. They are safe for concurrent
// use, and the zero value is empty. So is a nil pointer, which learns nothing.
type Hints struct {
	mu   sync.Mutex
	seen map[string]Seen
}

// Seen is the hints for one event store. It never changes.
type Seen struct {
	names    map[string][]string // of the limits of each kind that has any
	isPerKey map[string]bool
}

// NewBookWith returns an empty book that uses some hints, and corrects them.
func NewBookWith(h *Hints, eventStore string) *Book {
	b := NewBook(eventStore)
	b.hints = h
	return b
}

// Of returns the hints for an event store.
func (h *Hints) Of(eventStore string) Seen {
	if h == nil {
		return Seen{}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.seen[eventStore]
}

// Has reports whether a trigger had limits.
func (s Seen) Has(trigger string) bool { return len(s.names) > 0 && s.names[KindOf(trigger)] != nil }

// NamesOf returns a text that is the same for the triggers that had the same limits. It is empty for those without any.
func (s Seen) NamesOf(trigger string) string {
	if s.IsEmpty() {
		return ""
	}
	return strings.Join(s.names[KindOf(trigger)], "\x00")
}

// IsEmpty reports whether no trigger had limits.
func (s Seen) IsEmpty() bool { return len(s.names) == 0 }

// KindsWithoutKeys returns the kinds that had a limit which is not per key, in ascending order.
func (s Seen) KindsWithoutKeys() (kinds []string) {
	for kind, names := range s.names {
		if slices.ContainsFunc(names, func(name string) bool { return !s.isPerKey[name] }) {
			kinds = append(kinds, kind)
		}
	}
	slices.Sort(kinds)
	return kinds
}

// noteKinds takes the limits of some kinds, and reports whether they differ from the hints.
func (h *Hints) noteKinds(eventStore string, names map[string][]string) (isNews bool) {
	if h == nil {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	seen := h.seen[eventStore]
	for kind, limits := range names {
		if slices.Equal(seen.names[kind], limits) {
			continue
		}
		isNews = true
		seen.names = maps.Clone(seen.names)
		delete(seen.names, kind)
		if len(limits) > 0 {
			txn.Put(&seen.names, kind, limits)
		}
		h.keep(eventStore, seen)
	}
	return isNews
}

func (h *Hints) noteLimits(eventStore string, limits map[string]schema.LimitRow) {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	seen := h.seen[eventStore]
	for name, limit := range limits {
		if seen.isPerKey[name] != limit.PerKey {
			seen.isPerKey = maps.Clone(seen.isPerKey)
			txn.Put(&seen.isPerKey, name, limit.PerKey)
			h.keep(eventStore, seen)
		}
	}
}

// keep needs h.mu.
func (h *Hints) keep(eventStore string, seen Seen) {
	if len(h.seen) >= jobqueue.MaxScopes {
		clear(h.seen)
	}
	txn.Put(&h.seen, eventStore, seen)
}
