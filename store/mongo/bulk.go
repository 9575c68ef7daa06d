package mongo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/remote"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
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

// The store sends the command bulkWrite itself. The client's BulkWrite does the same, but it sets up an encoder or a
// decoder for each filter, document and result, which takes a fifth of the CPU time that a message costs this process.

// The server's limits for one command. That of its bytes leaves room for the fields of the session.
const (
	maxCommandBytes      = 15 << 20
	maxCommandOperations = 100_000
)

// counts are the numbers of documents that the server reports.
type counts struct {
	inserted int64
	matched  int64 // by an update, or inserted by it
	deleted  int64
}

// run carries operations out in their order, in as many commands as their size needs, and stops at the first that fails.
func (b *bulk) run(ctx context.Context, operations []operation) error {
	if len(operations) <= maxCommandOperations {
		command, err := bson.Marshal(b.command(operations))
		if err != nil {
			return err
		}
		if len(command) <= maxCommandBytes || len(operations) == 1 {
			reply, err := b.store.admin.RunCommand(ctx, bson.Raw(command)).Raw()
			if err != nil {
				return err
			}
			return b.readReply(reply, operations)
		}
	}
	half := len(operations) / 2
	if err := b.run(ctx, operations[:half]); err != nil {
		return err
	}
	return b.run(ctx, operations[half:])
}

func (b *bulk) command(operations []operation) bson.D {
	var collections []*mongo.Collection
	var namespaces bson.A
	encoded := make(bson.A, len(operations))
	hasProbes := false
	for i, o := range operations {
		collection := b.store.collectionOf(o.table)
		if !slices.Contains(collections, collection) {
			collections = append(collections, collection)
			namespaces = append(namespaces, bson.D{{Key: "ns", Value: collection.Database().Name() + "." + collection.Name()}})
		}
		encoded[i] = append(bson.D{{Key: o.verb, Value: slices.Index(collections, collection)}}, o.fields...)
		hasProbes = hasProbes || o.probe != nil
	}
	command := bson.D{
		{Key: "bulkWrite", Value: 1},
		{Key: "ordered", Value: true},
		{Key: "errorsOnly", Value: !hasProbes},
		{Key: "ops", Value: encoded},
		{Key: "nsInfo", Value: namespaces},
	}
	if b.waitsForMajority {
		command = append(command, bson.E{Key: "writeConcern", Value: doc("w", "majority")})
	}
	return command
}

// errUnreadableReply says that a reply lacks something that the protocol demands.
var errUnreadableReply = errors.New("mongo: the server's reply can't be read")

// readReply adds the counts of a reply to those of the bulk, and gives the probes their results. It returns the error of the
// operation that has failed. The first batch has all results, because a command with probes is short, and others stop at an error.
func (b *bulk) readReply(reply bson.Raw, operations []operation) error {
	batch, ok := reply.Lookup("cursor", "firstBatch").ArrayOK()
	if !ok {
		return errUnreadableReply
	}
	results, err := batch.Values()
	if err != nil {
		return errUnreadableReply
	}
	for _, value := range results {
		result, ok := value.DocumentOK()
		i := int(numberIn(result, "idx"))
		if !ok || i < 0 || i >= len(operations) {
			return errUnreadableReply
		}
		if numberIn(result, "ok") == 0 {
			return operations[i].failure(i, result)
		}
		if asked := operations[i].probe; asked != nil {
			matched := numberIn(result, "n")
			asked.isAbsent = matched == 0
			b.wanted.matched += matched
		}
	}
	if numberIn(reply, "nErrors") > 0 {
		return errUnreadableReply
	}
	b.reported.inserted += numberIn(reply, "nInserted")
	b.reported.matched += numberIn(reply, "nMatched") + numberIn(reply, "nUpserted")
	b.reported.deleted += numberIn(reply, "nDeleted")
	return nil
}

// numberIn returns 0 if the document has no such number.
func numberIn(document bson.Raw, field string) int64 {
	n, _ := document.Lookup(field).AsInt64OK()
	return n
}

// failure returns the error of an operation, which is at an index of its command. The server's error has the type that the
// client's BulkWrite gives it.
func (o operation) failure(index int, result bson.Raw) error {
	failed := mongo.WriteError{Index: index, Code: int(numberIn(result, "code")), Raw: result}
	failed.Message, _ = result.Lookup("errmsg").StringValueOK()
	failed.Details, _ = result.Lookup("errInfo").DocumentOK()
	err := mongo.ClientBulkWriteException{WriteErrors: map[int]mongo.WriteError{index: failed}}
	switch {
	case failed.Code == codeImmutableField && o.isForbidden:
		return &racedError{err: errMismatch}
	case failed.Code == codeDuplicateKey && o.table != nil:
		return &racedError{err: &driver.ExistsError{Table: o.table.Name, Err: err}}
	}
	return err
}

// A bulk write can't have queries. But the server reports whether each of its updates has matched a document, and an update that
// changes nothing is only a read: it sees the transaction's snapshot, locks nothing, and conflicts with nobody. So a bulk that is
// sent anyway can ask whether documents exist. For one _id, that costs the server about a tenth of a query for several.

// A probe is such an update, and its result.
type probe struct {
	isAbsent bool // the server has said that nothing matches
}

// noChange is the update of a probe. It would only apply to an upsert.
var noChange = bson.D{{Key: "$setOnInsert", Value: bson.D{{Key: "turn", Value: int64(0)}}}}

// probe asks whether a document matches a filter on _id.
func (b *bulk) probe(t *driver.Table, p partition, filter bson.D) *probe {
	o := updateOne(t, p, filter, noChange)
	o.probe = &probe{}
	b.all = append(b.all, o)
	return o.probe
}

// require makes the bulk fail unless a document matches. Like forbid, it needs no result for each operation.
func (b *bulk) require(t *driver.Table, filter bson.D) { b.update(t, anywhere, filter, noChange) }

// impossibleChange fails on every document. If forbid only counted its match, that could make up for a missing one of require.
var impossibleChange = bson.D{{Key: "$set", Value: byID("")}}

// forbid makes the bulk fail if a document matches.
func (b *bulk) forbid(t *driver.Table, filter bson.D) {
	o := updateOne(t, anywhere, filter, impossibleChange)
	o.isForbidden = true
	b.all = append(b.all, o)
}

// maxProbes is the number of look-ups from which their query is cheaper than their probes.
const maxProbes = 8

// probeFinds asks which of the rows exist that queries look up by their primary keys. Call the result when the bulk has been
// sent. It returns the queries that are still needed, without the look-ups that would find nothing.
func (b *bulk) probeFinds(finds []*find, reads []*driver.Read) (remaining func() []*find) {
	probes := map[string]*probe{} // by _id
	isProbed := func(f *find) bool { return f.field == "_id" && len(f.spans) == 0 && len(f.single) <= maxProbes }
	var probed []*find
	for _, f := range finds {
		if !isProbed(f) {
			continue
		}
		probed = append(probed, f)
		for id, lookUps := range f.single {
			row := lookUpFragment(reads[lookUps[0].read], lookUps[0].of)
			probes[id] = b.probe(row.table, b.store.directory.partitionOf(row), byID(id))
		}
	}
	return func() []*find {
		for _, f := range probed {
			maps.DeleteFunc(f.single, func(id string, _ []lookUp) bool { return probes[id].isAbsent })
		}
		return slices.DeleteFunc(finds, func(f *find) bool { return len(f.single)+len(f.spans) == 0 })
	}
}
