package mongo

import (
	"errors"
	"maps"
	"slices"

	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A snapshot of the whole cluster is fresh only if every shard was asked for its time: see routers.go. That costs more with each
// shard. So in the sharded layout the transactions of the engine and of handlers begin narrow: each shard shows them the newest
// state that it has when they first come to it. That is right for a request
//
//   - that reads and locks in one partition, its home,
//   - and reads common rows only aside: after the others, outside of the transaction, and without locking them. So they are at
//     least as new as its locks, as in Postgres at the level READ COMMITTED.
//
// A request in a handler's transaction can have several homes if it locks in each, as relay.Send with several keys does. A locked
// row is current at the commit, so no common snapshot is needed, and beginning again would repeat the handler.
//
// A request can write anywhere. If it needs more, the transaction begins again, and is wide: it has one snapshot of all shards.

// errTooNarrow says that a transaction must begin again, and be wide.
var errTooNarrow = errors.New("mongo: the request needs a snapshot of all shards")

// A reach says what a transaction may read. The zero value is wide, as is every transaction of the unsharded layout.
type reach struct {
	isNarrow      bool
	home          partitionSet           // of the current request
	locking       partitionSet           // where the current request locks, if it is one of a handler
	writtenCommon map[*driver.Table]bool // a read aside would miss these writes
}

// narrowReach returns the reach that a transaction begins with.
func (s *Store) narrowReach() reach {
	if !s.isSharded() {
		return reach{}
	}
	return reach{isNarrow: true, home: partitionSet{}, writtenCommon: map[*driver.Table]bool{}}
}

// forNextRequest returns the reach of another request in the same transaction.
func (r reach) forNextRequest() reach {
	if r.isNarrow {
		r.home = partitionSet{}
		r.locking = partitionSet{}
	}
	return r
}

// options returns those of a transaction that begins with a read.
func (r reach) options() *options.TransactionOptionsBuilder {
	if r.isNarrow {
		return writingOptions()
	}
	return TransactionOptions()
}

// enter notes that the request reads or locks in some partitions. It returns errTooNarrow if it may not.
func (r reach) enter(partitions partitionSet) error {
	if !r.isNarrow || len(partitions) == 0 {
		return nil
	}
	for p := range partitions {
		r.home[p] = true
	}
	if r.home.only() != anywhere {
		return nil
	}
	for p := range r.home {
		if p == anywhere || p == commonPartition || !r.locking[p] {
			return errTooNarrow
		}
	}
	return nil
}

// noteLocks notes where the reads of a handler's request lock.
func (r reach) noteLocks(d *directory, reads []*driver.Read) {
	for _, read := range reads {
		if r.isNarrow && read.Lock && !read.Skip {
			maps.Copy(r.locking, d.partitionsOf(read))
		}
	}
}

// noteWrite notes that the transaction writes rows of a table.
func (r reach) noteWrite(t *driver.Table, p partition) {
	if r.isNarrow && (p == commonPartition || p == anywhere) {
		r.writtenCommon[t] = true
	}
}

// divide returns the reads that belong into the transaction, and those that go aside.
func (r reach) divide(d *directory, reads []*driver.Read) (inside, aside []*driver.Read) {
	if !r.isNarrow || r.home[commonPartition] {
		return reads, nil
	}
	for _, read := range reads {
		if !read.Lock && !r.writtenCommon[read.Table] && d.partitionsOf(read).only() == commonPartition {
			aside = append(aside, read)
		} else {
			inside = append(inside, read)
		}
	}
	if slices.ContainsFunc(inside, func(read *driver.Read) bool { return d.partitionsOf(read)[commonPartition] }) {
		return reads, nil
	}
	return inside, aside
}
