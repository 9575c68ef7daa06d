package txn

import (
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// A KeyMaker makes the keys of new owners, queues, sequences and observers. A key begins with the time, so rows that are made one
// after another are neighbours in their table.
//
// The handles with one [Shared] repeat no key. A key of another process is almost certain to differ. If it does not, the insertion
// fails, and the driver of a server tries again.
type KeyMaker struct {
	numbers   *shuffledNumbers
	partition Partitioner
}

// KeyMaker returns the maker of this handle's keys.
func (h *Handle) KeyMaker() KeyMaker {
	return KeyMaker{numbers: &h.Shared.keyNumbers, partition: h.Partition}
}

// HasPartitions reports whether the database spreads its rows over servers.
func (m KeyMaker) HasPartitions() bool { return m.partition != nil }

// NewKey returns the key of a new row in the partition with these names.
//
// A server finds only a repetition among its own keys. So with partitions, the lowest bits are the partition's number: equal keys
// then meet on one server. The time gives up ten bits, to leave enough for the number between them.
func (m KeyMaker) NewKey(now time.Time, names ...string) int64 {
	number := int64(m.numbers.next())
	if m.partition == nil {
		return FirstKeyAt(now) | number
	}
	const numberBits, partitionBits = 26, 16
	period := FirstKeyAt(now) &^ (1<<(numberBits+partitionBits) - 1)
	number &= 1<<numberBits - 1
	partition := m.partition(slices.Clone(names)...) // else names would escape in each call
	return period | number<<partitionBits | int64(partition)
}

// FirstKeyAt returns the least key that [KeyMaker.NewKey] makes in the second of t.
func FirstKeyAt(t time.Time) int64 { return (t.Unix() - firstKeys) & (1<<31 - 1) << 32 }

var firstKeys = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).Unix()

// shuffledNumbers are all numbers of 32 bits, in an order that differs between processes. Random numbers would not do: among 10,000
// of them, two are equal once in 86 tries. The zero value is ready for use.
type shuffledNumbers struct {
	begin sync.Once
	step  uint32 // odd, so the lowest n bits take all of their values before one comes again
	last  atomic.Uint32
}

func (s *shuffledNumbers) next() uint32 {
	s.begin.Do(func() {
		s.step = rand.Uint32() | 1
		s.last.Store(rand.Uint32())
	})
	return s.last.Add(s.step)
}
