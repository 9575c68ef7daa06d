package mongo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/remote"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// A bulk is writes that are sent together. Those of one partition are carried out in their order.
type bulk struct {
	store     *Store
	reach     reach // of the transaction
	all       []operation
	written   map[string]bool         // the _ids of rows that it changes
	unchanged map[string]unchangedRow // by _id
	wanted    counts                  // what the server must report, apart from deletions
	reported  counts
	timeout   time.Duration // for the reply

	waitsForMajority bool // it is outside a transaction, whose commit would do that
}

// An operation is one write of a bulk.
type operation struct {
	table       *driver.Table // nil if the document is no row
	partition   partition
	verb        string // "insert", "update" or "delete"
	fields      bson.D // those that follow the verb in the command
	probe       *probe // nil unless it is one
	isForbidden bool   // it fails if it matches a document
}

// An unchangedRow must be what it was.
type unchangedRow struct {
	table     *driver.Table
	partition partition
	filter    bson.D
	compared  int // columns: see [driver.Same]
}

func (s *Store) newBulk() *bulk {
	return &bulk{store: s, timeout: answerTimeout, written: map[string]bool{}, unchanged: map[string]unchangedRow{}}
}

// turn makes an update a write also if nothing else changes.
var turn = bson.E{Key: "$inc", Value: bson.D{{Key: "turn", Value: int64(1)}}}

// idIndex is the hint for a filter that has the shard key, too. Without it the server tries to scan the partition.
var idIndex = bson.D{{Key: "_id", Value: 1}}

func byID(id string) bson.D { return bson.D{{Key: "_id", Value: id}} }

// filtered returns an update or a deletion.
func filtered(t *driver.Table, p partition, verb string, filter bson.D, more ...bson.E) operation {
	fields := append(bson.D{{Key: "filter", Value: p.narrow(filter)}}, more...)
	if p != anywhere {
		fields = append(fields, bson.E{Key: "hint", Value: idIndex})
	}
	return operation{table: t, partition: p, verb: verb, fields: fields}
}

func updateOne(t *driver.Table, p partition, filter, update bson.D) operation {
	return filtered(t, p, "update", filter, bson.E{Key: "updateMods", Value: update})
}

// update adds an update that must find one document.
func (b *bulk) update(t *driver.Table, p partition, filter, update bson.D) {
	b.wanted.matched++
	b.all = append(b.all, updateOne(t, p, filter, update))
}

// upsert adds an update that finds or inserts one document.
func (b *bulk) upsert(t *driver.Table, p partition, id string, update bson.D) {
	o := updateOne(t, p, byID(id), update)
	o.fields = append(o.fields, bson.E{Key: "upsert", Value: true})
	b.wanted.matched++
	b.all = append(b.all, o)
}

// insert adds a new document, which has its shard key already.
func (b *bulk) insert(t *driver.Table, p partition, document bson.D) {
	b.wanted.inserted++
	b.all = append(b.all, operation{table: t, partition: p, verb: "insert", fields: bson.D{{Key: "document", Value: document}}})
}

func (b *bulk) delete(t *driver.Table, p partition, id string) {
	b.all = append(b.all, filtered(t, p, "delete", byID(id)))
}

// deleteFrom deletes the rows whose _id begins with a place.
func (b *bulk) deleteFrom(t *driver.Table, place string, p partition) {
	filter := bson.D{{Key: "_id", Value: span{low: place, high: beyond(place)}.filter()}}
	b.reach.noteWrite(t, p)
	b.all = append(b.all, filtered(t, p, "delete", filter, bson.E{Key: "multi", Value: true}))
}

func (b *bulk) touch(l lockedRow) { b.update(l.table, l.partition, byID(l.id), bson.D{turn}) }

// insertAndDelete leaves nothing behind. But it conflicts with other transactions, and shows in the change stream.
func (b *bulk) insertAndDelete(id string, p partition) {
	b.insert(nil, p, p.narrow(byID(id)))
	b.delete(nil, p, id)
}

// notices begins the _ids of the documents that are notices. Each is inserted and deleted after the commit that it tells of, or
// in a caller's transaction. It has an _id of its own, so that transactions don't wait for each other. The sharded layout has none.
const notices = "notices\x00"

func (b *bulk) notify(told []string) {
	for _, text := range slices.Compact(slices.Sorted(slices.Values(told))) {
		b.insertAndDelete(fmt.Sprintf("%s%s\x00%x", notices, text, rand.Uint64()), anywhere)
	}
}

// same notes rows that must be unchanged when they are written, or in the end.
func (b *bulk) same(s driver.Same) {
	compared := cmp.Or(s.Compared, s.Width)
	for i := range s.Len() {
		row := s.Row(i)
		id := placeOf(s.Table, row[:s.Table.Key]...)
		filter := byID(id)
		for c := s.Table.Key; c < compared; c++ {
			filter = append(filter, bson.E{Key: s.Table.Columns[c].Name, Value: row[c]}) // null is also what is not there
		}
		b.unchanged[id] = unchangedRow{s.Table, b.store.directory.partitionOf(keyFragment(s.Table, row)), filter, compared}
	}
}

// checkUnchanged writes the rows that must be unchanged and are not written otherwise.
func (b *bulk) checkUnchanged() {
	for _, row := range b.unchanged {
		b.update(row.table, row.partition, row.filter, bson.D{turn})
	}
}

// write adds the operations of a write. Call [directory.resolveWrites] before.
func (b *bulk) write(w driver.Write) {
	t := w.Table
	directory := b.store.directory
	for i := range w.Len() {
		given := w.Row(i)
		id := placeOf(t, given[:t.Key]...)
		b.written[id] = true
		p := directory.partitionOf(keyFragment(t, given[:t.Key]))
		switch w.Kind {
		case driver.Insert:
			p = directory.place(keyFragment(t, given))
			b.insert(t, p, append(p.narrow(documentOf(t, given)), uniqueFlag(t, p)...))
		case driver.Delete:
			b.delete(t, p, id)
		case driver.Put:
			p = directory.place(keyFragment(t, given))
			b.upsert(t, p, id, putOf(t, given, p))
		case driver.Update:
			filter := byID(id)
			if same, ok := b.unchanged[id]; ok {
				filter = b.keepValues(same, p, w.Change, given)
				delete(b.unchanged, id)
			}
			b.update(t, p, filter, updateOf(w.Change, given))
		}
		b.reach.noteWrite(t, p)
	}
}

// keepValues returns the filter for the update of a row that must be unchanged. If that sets columns which are not
// compared, it matches only while they have no value. For a row in which all have one, keepValues adds an update of the
// other columns. At most one of the two matches, so they count as one.
func (b *bulk) keepValues(row unchangedRow, p partition, c *driver.Change, given []any) bson.D {
	isEmpty, isFilled := slices.Clip(row.filter), slices.Clip(row.filter)
	others, values := driver.Change{Kind: c.Kind, Table: c.Table}, slices.Clip(given[:c.Table.Key])
	for i, column := range c.Set {
		if column < row.compared {
			others.Set, values = append(others.Set, column), append(values, given[c.Table.Key+i])
			continue
		}
		name := c.Table.Columns[column].Name
		isEmpty = append(isEmpty, bson.E{Key: name, Value: nil})
		isFilled = append(isFilled, bson.E{Key: name, Value: bson.D{{Key: "$ne", Value: nil}}})
	}
	if len(others.Set) < len(c.Set) {
		b.all = append(b.all, updateOne(c.Table, p, isFilled, updateOf(&others, values)))
	}
	return isEmpty
}

// putOf returns the update that sets all columns of a row. It does not replace the document: a later release may have more fields
// there.
func putOf(t *driver.Table, row []any, p partition) bson.D {
	set, unset := documentOf(t, row)[1:], bson.D{}
	set = append(set, uniqueFlag(t, p)...)
	if t.Key == len(t.Columns) { // there is nothing to change
		return bson.D{{Key: "$setOnInsert", Value: append(set, bson.E{Key: "turn", Value: int64(0)})}}
	}
	for i := t.Key; i < len(row); i++ {
		if row[i] == nil {
			unset = append(unset, bson.E{Key: t.Columns[i].Name, Value: ""})
		}
	}
	for i, x := range t.Indexes {
		if entryOf(t, x, row) == "" {
			unset = append(unset, bson.E{Key: indexField(i), Value: ""})
		}
	}
	return updating(set, unset)
}

// updateOf returns the update that sets columns. given has the values of the key, and then those of
// the columns to set.
func updateOf(c *driver.Change, given []any) bson.D {
	set, unset := bson.D{}, bson.D{}
	change := func(name string, value any) {
		if value == nil {
			unset = append(unset, bson.E{Key: name, Value: ""})
		} else {
			set = append(set, bson.E{Key: name, Value: value})
		}
	}
	row, known := make([]any, len(c.Table.Columns)), c.Given()
	for i, column := range known {
		row[column] = given[i]
	}
	for _, column := range c.Set {
		change(c.Table.Columns[column].Name, row[column])
	}
	for n, x := range c.Table.Indexes {
		moves := x.Without != 0 && slices.Contains(c.Set, x.Without)
		if moves && row[x.Without] != nil {
			change(indexField(n), nil)
			continue
		}
		complete := true
		for _, column := range x.Columns {
			moves = moves || slices.Contains(c.Set, column)
			complete = complete && slices.Contains(known, column)
		}
		if !moves {
			continue
		}
		if !complete {
			panic(fmt.Sprintf("mongo: an update of %s moves rows in the index %s, and has not all of its columns", c.Table.Name, x.Name))
		}
		if entry := entryOf(c.Table, x, row); entry != "" {
			change(indexField(n), entry)
		} else {
			change(indexField(n), nil)
		}
	}
	return updating(set, unset)
}

func updating(set, unset bson.D) bson.D {
	update := bson.D{turn}
	if len(set) > 0 {
		update = append(update, bson.E{Key: "$set", Value: set})
	}
	if len(unset) > 0 {
		update = append(update, bson.E{Key: "$unset", Value: unset})
	}
	return update
}

// errMismatch says that a row which was to be changed is not there as it should be.
var errMismatch = errors.New("mongo: a row is not as it was read")

// send carries the writes out, and compares what the server did with what it should have done.
func (b *bulk) send(ctx context.Context) error {
	ctx, cancel := remote.Patient(ctx, b.timeout)
	defer cancel()
	return b.runAll(ctx)
}

// runAll is send with a context as it is.
func (b *bulk) runAll(ctx context.Context) error {
	if b.store.isSharded() { // a router needs a round trip for each change of the shard
		slices.SortStableFunc(b.all, func(x, y operation) int { return cmp.Compare(x.partition, y.partition) })
	}
	if err := b.run(ctx, b.all); err != nil {
		return err
	}
	if b.reported.matched != b.wanted.matched || b.reported.inserted != b.wanted.inserted {
		return &racedError{err: errMismatch}
	}
	return nil
}
