package txn

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

// Random keys would repeat themselves about thirty times here, and with partitions about two thousand times.
func TestHandlesOfAProcessRepeatNoKey(t *testing.T) {
	const count = 500_000
	now := time.Date(2027, 3, 4, 5, 6, 7, 0, time.UTC)
	for name, partition := range map[string]Partitioner{"plain": nil, "partitioned": func(...string) uint16 { return 7 }} {
		t.Run(name, func(t *testing.T) {
			shared := &Shared{}
			keys := make([]int64, count)
			for i := range keys {
				handle := &Handle{Shared: shared, Partition: partition} // as each transaction has its own
				keys[i] = handle.KeyMaker().NewKey(now, "name")
			}
			slices.Sort(keys)
			assert.Zero(t, count-len(slices.Compact(keys)), "repeated keys")
		})
	}
}

func TestKeysHaveTheirTimeAndPartition(t *testing.T) {
	now := time.Date(2027, 3, 4, 5, 6, 7, 0, time.UTC)
	plain := (&Handle{Shared: &Shared{}}).KeyMaker()
	partitioned := (&Handle{Shared: &Shared{}, Partition: func(...string) uint16 { return 7 }}).KeyMaker()
	for range 100 {
		key := plain.NewKey(now)
		assert.GreaterOrEqual(t, key, FirstKeyAt(now))
		assert.Less(t, key, FirstKeyAt(now.Add(time.Second)))

		key = partitioned.NewKey(now, "name")
		assert.EqualValues(t, 7, key&0xffff)
		assert.Less(t, key, partitioned.NewKey(now.Add(1024*time.Second), "name"))
	}
}

func TestProcessesMakeDifferentKeysAtTheSameTime(t *testing.T) {
	now := time.Date(2027, 3, 4, 5, 6, 7, 0, time.UTC)
	firstKeysOfAProcess := func() [2]int64 {
		maker := (&Handle{Shared: &Shared{}}).KeyMaker()
		return [2]int64{maker.NewKey(now), maker.NewKey(now)}
	}
	one := firstKeysOfAProcess()
	assert.NotEqual(t, one, firstKeysOfAProcess())
}
