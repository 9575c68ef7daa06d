// Package feedheads declares what a read of the feed hands on to the pages of a projection, so that they need not read
// the owners again. Start with [Heads]. docs/core/projections.md describes pages to users.
package feedheads

// Heads are the owners of one page of the feed, in the state of that read. The zero value has none.
type Heads struct {
	ByOwner map[string]Head

	// Tail is the feed's next number in that state. An owner that changes later is marked as moved, or has at least
	// this number.
	Tail uint64
}

// A Head is what a projection must know about an owner.
type Head struct {
	Key        int64 // the engine's key of the owner's rows
	Position   uint64
	HasHistory bool
	IsErased   bool
}

// HasAll reports whether each of the owners has a head.
func (h Heads) HasAll(owners []string) bool {
	for _, owner := range owners {
		if _, isKnown := h.ByOwner[owner]; !isKnown {
			return false
		}
	}
	return true
}
