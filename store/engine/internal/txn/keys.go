package txn

import (
	"math/rand/v2"
	"time"
)

// NewKey returns the key of a new owner, sequence or observer. Keys that are made one
// after another are neighbours in the tables. It is almost certain that a key is new; if
// not, the insertion fails.
func NewKey(now time.Time) int64 {
	return FirstKeyAt(now) | int64(rand.Uint32())
}

// FirstKeyAt returns the least key that [NewKey] makes in the second of t.
func FirstKeyAt(t time.Time) int64 { return (t.Unix() - firstKeys) & (1<<31 - 1) << 32 }

var firstKeys = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Unix()
