package recipe

import (
	"slices"
	"sync"
)

// Books list what the other systems have done. No rollback or restore changes them. They are safe for concurrent use.
type Books struct {
	mu      sync.Mutex
	entries []string
	byKey   map[string]string
}

// Add books a request at a system that carries out every repetition. [Books.Find] finds the entry by each of the keys.
func (b *Books) Add(entry string, keys ...string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.add(entry, keys...)
}

// AddOnce books a request at a system that ignores a repeated idempotency key, whatever the request says.
func (b *Books) AddOnce(entry, key string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, isKnown := b.byKey[key]; !isKnown {
		b.add(entry, key)
	}
}

func (b *Books) add(entry string, keys ...string) {
	b.entries = append(b.entries, entry)
	for _, key := range keys {
		b.byKey[key] = entry
	}
}

// Find returns the latest entry with a key.
func (b *Books) Find(key string) (entry string, found bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	entry, found = b.byKey[key]
	return entry, found
}

func (b *Books) all() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Clone(b.entries)
}
