package mongo

import (
	"crypto/sha256"
	"encoding/binary"
	"maps"
	"slices"
	"strings"

	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// In the sharded layout all rows are in one collection, because MongoDB places the chunks of each collection on its own. Each document
// also has the number of its partition, which is the shard key: see [driver.Partition].

// A partition is a value of the shard key, or anywhere.
type partition int32

const (
	anywhere        partition = -1 // not known, or not needed in this layout
	commonPartition partition = 0
	partitionCount            = 1 << 16

	partitionField = "p"
	uniqueField    = "unique" // is set if the first index of the row's table is unique
)

// MessageShardKey returns the value of the shard key under which the sharded layout stores the answer to a message. It is
// from 1 to 65535, and never changes: the first two bytes of the SHA-256 of handler, a NUL byte and id, read as a
// big-endian number, or 1 if that is 0.
//
// A document of yours commits on one shard with the answer if its collection is sharded by this value, and has the same
// zones as the library's collection. But MongoDB then keeps _id unique only within each shard, and allows no unique
// index without the shard key. So use it only for documents whose _id is made from handler and id, such as ledger
// entries. Never use it for an order that two messages can name, because that order could then exist twice.
func MessageShardKey(handler, id string) int32 { return int32(hashNames(handler, id)) }

// OwnerShardKey is [MessageShardKey] for all records of an owner. Use it only for documents whose _id is made from the
// owner's id.
func OwnerShardKey(owner string) int32 { return int32(hashNames(owner)) }

// hashNames returns the number of the partition with these names. It is stored format.
func hashNames(names ...string) uint16 {
	sum := sha256.Sum256([]byte(strings.Join(names, "\x00")))
	return max(binary.BigEndian.Uint16(sum[:]), 1)
}

// A fragment is some values of a row.
type fragment struct {
	table   *driver.Table
	columns []int
	values  []any
}

// keyFragment returns the fragment of values that begin a row's key.
func keyFragment(t *driver.Table, key []any) fragment {
	return fragment{t, t.All()[:len(key)], key}
}

// value returns nil if the fragment lacks the column.
func (f fragment) value(column int) any {
	if at := slices.Index(f.columns, column); at >= 0 {
		return f.values[at]
	}
	return nil
}

// named returns the partition that follows from the fragment alone, or anywhere.
func (f fragment) named() partition {
	declared := f.table.Partition
	if declared.Parent != nil {
		return anywhere
	}
	var names []string
	for _, column := range declared.Names {
		name, ok := f.value(column).(string)
		if !ok {
			return anywhere
		}
		names = append(names, name)
	}
	if len(names) == 0 || declared.EmptyIsCommon && names[len(names)-1] == "" {
		return commonPartition
	}
	return partition(hashNames(names...))
}

// A parentRow is a row that others refer to by its key: that of an owner, a sequence, an observer or a queue.
type parentRow struct {
	table *driver.Table
	key   int64
}

// parent returns the parent of the row. That of a parent is itself.
func (f fragment) parent() (_ parentRow, ok bool) {
	declared := f.table.Partition
	table := declared.Parent
	if table == nil && len(declared.Names) > 0 && f.table.Key == 1 {
		table = f.table
	}
	key, ok := f.value(declared.ParentKey).(int64)
	return parentRow{table, key}, ok && table != nil
}

// orphanPartition returns the partition for a new row whose parent does not exist. If the engine has made the parent's key in this
// layout, it is the right one.
func (f fragment) orphanPartition() partition {
	parent, _ := f.parent()
	return partition(parent.key & (partitionCount - 1))
}

// partitionOfName returns the partition of a name for [driver.Tx.Reserve].
func (s *Store) partitionOfName(name string) partition {
	if !s.isSharded() {
		return anywhere
	}
	parts := strings.Split(name, "\x00")
	if len(parts) < 3 {
		return commonPartition
	}
	return partition(hashNames(parts[1], parts[2]))
}

// narrow adds the shard key to a document, or to a filter. A router then sends that only to the shard of the partition.
func (p partition) narrow(filter bson.D) bson.D {
	if p == anywhere {
		return filter
	}
	return append(filter, bson.E{Key: partitionField, Value: int32(p)})
}

// uniqueFlag returns the field that puts a row into the unique index of the sharded layout, if it belongs there.
func uniqueFlag(t *driver.Table, p partition) bson.D {
	if p == anywhere || len(t.Indexes) == 0 || !t.Indexes[0].Unique {
		return nil
	}
	return bson.D{{Key: uniqueField, Value: true}}
}

// A partitionSet is where the rows of a command can be. If it is empty or has anywhere, that is on every shard.
type partitionSet map[partition]bool

// narrow is [partition.narrow] for all of the set.
func (s partitionSet) narrow(filter bson.D) bson.D {
	if len(s) == 0 || s[anywhere] {
		return filter
	}
	return append(filter, bson.E{Key: partitionField, Value: bson.D{{Key: "$in", Value: slices.Sorted(maps.Keys(s))}}})
}

// only returns the one partition of the set, or anywhere.
func (s partitionSet) only() partition {
	for p := range s {
		if len(s) == 1 {
			return p
		}
	}
	return anywhere
}
