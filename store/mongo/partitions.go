package mongo

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"

	"github.com/countersign/countersign/internal/backend/firstformat"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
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

// A directory remembers the partitions of parents by their keys. A key that was converted or imported does not tell its partition.
//
// A parent never changes its partition, and each document that is read or written shows that of its parent. The engine has its
// keys from these documents, so the directory seldom has to ask the shards. The nil directory is that of the unsharded layout.
type directory struct {
	collectionOf func(*driver.Table) *mongo.Collection

	mu            sync.Mutex
	recent, older map[parentRow]partition // older is forgotten when recent is full
}

const (
	maxRecentParents = 50_000
	parentsPerQuery  = 1_000
)

// partitionOf returns the partition of the rows with these values, as far as it is known.
func (d *directory) partitionOf(f fragment) partition {
	if d == nil {
		return anywhere
	}
	if p := f.named(); p != anywhere {
		return p
	}
	parent, ok := f.parent()
	if !ok {
		return anywhere
	}
	if parent.key == 0 { // the engine's key for what does not exist
		return f.orphanPartition()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if p, ok := d.recent[parent]; ok {
		return p
	}
	if p, ok := d.older[parent]; ok {
		d.keep(parent, p)
		return p
	}
	return anywhere
}

// place returns the partition for a whole row that is written. Call resolve before.
func (d *directory) place(row fragment) partition {
	p := d.partitionOf(row)
	if d != nil && p == anywhere {
		return row.orphanPartition()
	}
	return p
}

// learn notes that a row is in a partition.
func (d *directory) learn(row fragment, p partition) {
	parent, ok := row.parent()
	if d == nil || !ok || p == anywhere {
		return
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.keep(parent, p)
}

// learnDocument is learn for the row of a document.
func (d *directory) learnDocument(t *driver.Table, row []any, document bson.Raw) {
	if d == nil {
		return
	}
	if p, ok := document.Lookup(partitionField).Int32OK(); ok {
		d.learn(keyFragment(t, row[:t.Key]), partition(p))
	}
}

func (d *directory) keep(parent parentRow, p partition) {
	if d.recent == nil || len(d.recent) >= maxRecentParents {
		d.older = d.recent
		d.recent = map[parentRow]partition{}
	}
	d.recent[parent] = p
}

// resolve learns the partitions of the parents of some rows. It asks all shards for those that it does not know. A parent that does
// not exist stays unknown.
func (d *directory) resolve(ctx context.Context, rows []fragment) error {
	for _, row := range rows {
		d.learn(row, row.named())
	}
	missing := map[string]*driver.Table{} // by _id
	for _, row := range rows {
		if parent, ok := row.parent(); ok && d.partitionOf(row) == anywhere {
			missing[placeOf(parent.table, parent.key)] = parent.table
		}
	}
	byTable := map[*driver.Table][]string{}
	for _, id := range slices.Sorted(maps.Keys(missing)) {
		byTable[missing[id]] = append(byTable[missing[id]], id)
	}
	for table, ids := range byTable {
		for some := range slices.Chunk(ids, parentsPerQuery) {
			if err := d.findParents(ctx, table, some); err != nil {
				return err
			}
		}
	}
	return nil
}

// find is partitionOf after resolve.
func (d *directory) find(ctx context.Context, f fragment) (partition, error) {
	if d == nil {
		return anywhere, nil
	}
	err := d.resolve(ctx, []fragment{f})
	return d.partitionOf(f), err
}

// findParents needs no snapshot, because what it learns never changes.
func (d *directory) findParents(ctx context.Context, t *driver.Table, ids []string) error {
	alone, cancel := patient(mongo.NewSessionContext(ctx, nil))
	defer cancel()
	local := d.collectionOf(t).Clone(options.Collection().SetReadConcern(readconcern.Local()))
	cursor, err := local.Find(alone, bson.D{{Key: "_id", Value: bson.D{{Key: "$in", Value: ids}}}})
	if err != nil {
		return err
	}
	var documents []bson.Raw
	if err := cursor.All(alone, &documents); err != nil {
		return err
	}
	for _, document := range documents {
		parent, err := fragmentOf(t, document)
		if err != nil {
			return err
		}
		d.learn(parent, parent.named())
	}
	return nil
}

// fragmentOf returns the row of a document. It checks only the columns that decide its partition.
func fragmentOf(t *driver.Table, document bson.Raw) (fragment, error) {
	needed := slices.Concat(t.PrimaryKey(), t.Partition.Names)
	row, err := rowOf(&driver.Read{Query: &driver.Query{Table: t, Columns: needed}}, document)
	return fragment{t, t.All(), row}, err
}

// lookUpFragment returns what all rows have that a look-up finds.
func lookUpFragment(r *driver.Read, lookUp int) fragment {
	return fragment{r.Table, r.Order()[:r.Equal], r.LookUps.Row(lookUp)[:r.Equal]}
}

// resolveReads is resolve for the look-ups of reads.
func (d *directory) resolveReads(ctx context.Context, reads []*driver.Read) error {
	if d == nil {
		return nil
	}
	var rows []fragment
	for _, r := range reads {
		for i := range r.LookUps.Len() {
			rows = append(rows, lookUpFragment(r, i))
		}
	}
	return d.resolve(ctx, rows)
}

// resolveWrites is resolve for the rows of writes.
func (d *directory) resolveWrites(ctx context.Context, writes []driver.Write) error {
	if d == nil {
		return nil
	}
	var rows []fragment
	for _, w := range writes {
		columns := w.Given()
		for i := range w.Len() {
			rows = append(rows, fragment{w.Table, columns, w.Row(i)})
		}
	}
	return d.resolve(ctx, rows)
}

// partitionsOf returns the partitions in which reads can find rows. Call resolveReads before.
func (d *directory) partitionsOf(reads ...*driver.Read) partitionSet {
	if d == nil {
		return nil
	}
	set := partitionSet{}
	for _, r := range reads {
		for i := range r.LookUps.Len() {
			set[d.partitionOf(lookUpFragment(r, i))] = true
		}
	}
	return set
}

// layoutID is the _id of the document among the schema's versions that says that the store has the sharded layout. A release that
// does not know it takes it for a version, which is too new.
const layoutID = firstformat.LockoutVersion + 1

// A layout is that document.
type layout struct {
	Version  version          `bson:",inline"`
	Progress shardingProgress `bson:"sharding"`
}

var (
	errShardingUnfinished = &store.UnusableError{Reason: "the conversion to the sharded layout is not finished: wait for it, or run countersign migrate -shard again"}
	errLayoutChanged      = &store.UnusableError{Reason: "the store was converted to the sharded layout: open it again"}
)

// readLayout returns nil for the unsharded layout.
func (s *Store) readLayout(ctx context.Context) (*layout, error) {
	var found layout
	// A router's time can be behind, so this is no snapshot. The context may carry a session.
	err := s.schema.FindOne(mongo.NewSessionContext(ctx, nil), bson.D{{Key: "_id", Value: int64(layoutID)}}).Decode(&found)
	if errors.Is(err, mongo.ErrNoDocuments) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return &found, nil
}

// findLayout makes a store that nobody uses yet work on the layout that the database has.
func (s *Store) findLayout(ctx context.Context) error {
	found, err := s.readLayout(ctx)
	if err == nil {
		err = s.findCollections(ctx)
	}
	if err != nil || found == nil {
		return err
	}
	if found.Progress.Stage != shardingDone {
		return errShardingUnfinished
	}
	s.rows = s.sharded
	s.events = s.rows
	s.directory = &directory{collectionOf: s.collectionOf}
	// A router passes a change on only when it has heard from every shard, and an idle one speaks every ten seconds.
	s.options.PollOnly = true
	s.startEngine()
	return nil
}

func (s *Store) isSharded() bool { return s.directory != nil }

// checkLayoutUnchanged is [engine.Options.Newer]. It tells a process that has outlived the conversion, or the step of a
// later release, why its requests fail.
func (s *Store) checkLayoutUnchanged(ctx context.Context) error {
	_, err := s.schemaVersion(mongo.NewSessionContext(ctx, nil))
	if tooNew, ok := errors.AsType[*store.SchemaVersionError](err); ok {
		return tooNew
	}
	if s.isSharded() {
		return nil
	}
	if found, _ := s.readLayout(ctx); found != nil {
		return errLayoutChanged
	}
	return nil
}
