package mongo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/turns"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// A snapshot of the whole cluster is fresh only if every shard was asked for its time: see [Store.syncAllShards].
// That costs more with each shard. So in the sharded layout the transactions of the engine and of handlers begin
// narrow: each shard shows them the newest state that it has when they first come to it. That is right for a request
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

// A router (mongos) takes a snapshot at the latest cluster time that it has heard of. That can be
// before a commit that went through another router. Each reply of a shard has the shard's time, and
// the client passes it on with its next command, to whichever router. So the store asks the shards
// something before it takes a snapshot. A replica set needs none of this.

// syncOwnShards makes the next snapshot include all commits to some partitions of the sharded layout, or else
// to the library's collections. The two can be on different shards.
func (s *Store) syncOwnShards(ctx context.Context, partitions partitionSet) error {
	if !s.isRouted {
		return nil
	}
	rows := s.rows.Clone(options.Collection().SetReadConcern(readconcern.Local()))
	alone, cancel := patient(mongo.NewSessionContext(ctx, nil))
	defer cancel()
	if s.isSharded() {
		return s.findNothing(alone, rows, partitions)
	}
	nothing := bson.D{{Key: "$match", Value: bson.D{{Key: indexField(0), Value: ""}}}}
	events := bson.D{{Key: "coll", Value: s.events.Name()}, {Key: "pipeline", Value: bson.A{nothing}}}
	// The conversion to the sharded layout leaves an empty collection without this index. So a process that has outlived it gets
	// an error, and does not refuse requests because their records seem to be missing.
	needsIndex := options.Aggregate().SetHint(bson.D{{Key: indexField(0), Value: 1}})
	cursor, err := rows.Aggregate(alone, mongo.Pipeline{nothing, {{Key: "$unionWith", Value: events}}}, needsIndex)
	if err != nil {
		return err
	}
	return cursor.Close(alone)
}

// syncAllShards makes the next snapshot include all commits. It is for transactions of users, whose
// documents can be on any shard. A router sends listDatabases to every shard, and in this form it
// needs no privilege.
func (s *Store) syncAllShards(ctx context.Context) error {
	if !s.isRouted {
		return nil
	}
	alone, cancel := patient(mongo.NewSessionContext(ctx, nil))
	defer cancel()
	_, err := s.client.ListDatabaseNames(alone, bson.D{{Key: "name", Value: s.options.Database}}, options.ListDatabases().SetAuthorizedDatabases(true))
	return err
}

// sharedReads lets callers that want the same common rows share a read. Most requests read the same few of them aside
// (see [reach]), and all are on one shard. So that shard's load grows with the number of processes, and not with the
// number of requests.
//
// A caller never takes the result of a read that had begun before it came.
type sharedReads struct {
	turns turns.Turns

	mu   sync.Mutex
	next map[string]*sharedRead // those that have not begun, by what they read
}

// A sharedRead is used only by the caller whose turn it is.
type sharedRead struct {
	found []driver.Rows // nil until a read has succeeded
}

// sharingPatience is how long a caller waits for the read before its own. That one may hang on a server that has been replaced.
const sharingPatience = time.Second

// readAside carries out reads in a new snapshot, outside of any transaction. It does not repeat them.
func (s *Store) readAside(ctx context.Context, reads []*driver.Read) error {
	if len(reads) == 0 {
		return nil
	}
	name := describeReads(reads)
	shared := s.shared.join(name)
	unlock, err := s.shared.turns.Lock(ctx, name, sharingPatience)
	s.shared.close(name, shared)
	if err != nil && ctx.Err() != nil {
		return store.CheckContext(ctx)
	}
	if err != nil {
		return s.readSnapshot(ctx, reads)
	}
	defer unlock()
	if shared.found != nil {
		for i, r := range reads {
			r.Found = cloneRows(shared.found[i])
		}
		return nil
	}
	if err := s.readSnapshot(ctx, reads); err != nil {
		return err
	}
	for _, r := range reads {
		shared.found = append(shared.found, cloneRows(r.Found))
	}
	return nil
}

// join returns the next read with a name.
func (s *sharedReads) join(name string) *sharedRead {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next == nil {
		s.next = map[string]*sharedRead{}
	}
	if s.next[name] == nil {
		s.next[name] = &sharedRead{}
	}
	return s.next[name]
}

// close lets no more callers join a read.
func (s *sharedReads) close(name string, shared *sharedRead) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.next[name] == shared {
		delete(s.next, name)
	}
}

// describeReads returns a text that is equal only for reads that find the same rows.
func describeReads(reads []*driver.Read) string {
	var text strings.Builder
	for _, r := range reads {
		fmt.Fprintf(&text, "%p %d %#v\n", r.Query, r.Limit, r.LookUps.Values)
	}
	return text.String()
}

func cloneRows(rows driver.Rows) driver.Rows {
	rows.Values = slices.Clone(rows.Values)
	for i, value := range rows.Values {
		if b, ok := value.([]byte); ok {
			rows.Values[i] = bytes.Clone(b)
		}
	}
	return rows
}
