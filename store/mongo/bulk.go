package mongo

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/internal/remote"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A bulk is writes that are sent in one command, and carried out in their order.
type bulk struct {
	store            *Store
	all              []mongo.ClientBulkWrite
	tables           []*driver.Table   // of each write
	written          map[string]bool   // the _ids of rows that it changes
	unchanged        map[string]bson.D // filters for rows that must be what they were, by _id
	matches, inserts int64             // what the server must report
	deleted          int64             // what it has reported
	timeout          time.Duration     // for the reply
}

func (s *Store) newBulk() *bulk {
	return &bulk{store: s, timeout: answerTimeout, written: map[string]bool{}, unchanged: map[string]bson.D{}}
}

func (b *bulk) add(t *driver.Table, m mongo.ClientWriteModel) {
	collection := b.store.collectionOf(t)
	b.all = append(b.all, mongo.ClientBulkWrite{Database: collection.Database().Name(), Collection: collection.Name(), Model: m})
	b.tables = append(b.tables, t)
}

// turn makes an update a write also if nothing else changes.
var turn = bson.E{Key: "$inc", Value: bson.D{{Key: "turn", Value: int64(1)}}}

func (b *bulk) touch(l lockedRow) {
	b.matches++
	b.add(l.table, mongo.NewClientUpdateOneModel().SetFilter(bson.D{{Key: "_id", Value: l.id}}).SetUpdate(bson.D{turn}))
}

// notices begins the _ids of the documents that are notices. Each is inserted and deleted in the transaction that it
// tells of. It has an _id of its own, so that transactions don't wait for each other.
const notices = "notices\x00"

func (b *bulk) notify(told []string) {
	for _, text := range slices.Compact(slices.Sorted(slices.Values(told))) {
		one := bson.D{{Key: "_id", Value: fmt.Sprintf("%s%s\x00%x", notices, text, rand.Uint64())}}
		b.matches++
		b.add(nil, mongo.NewClientUpdateOneModel().SetFilter(one).SetUpdate(bson.D{turn}).SetUpsert(true))
		b.add(nil, mongo.NewClientDeleteOneModel().SetFilter(one))
	}
}

// same notes rows that must be unchanged when they are written, or in the end.
func (b *bulk) same(s driver.Same) {
	for i := range s.Len() {
		row := s.Row(i)
		id := placeOf(s.Table, row[:s.Table.Key]...)
		filter := bson.D{{Key: "_id", Value: id}}
		for c := s.Table.Key; c < len(row); c++ {
			filter = append(filter, bson.E{Key: s.Table.Columns[c].Name, Value: row[c]}) // null is also what is not there
		}
		b.unchanged[id] = filter
	}
}

// checkUnchanged writes the rows that must be unchanged and are not written otherwise.
func (b *bulk) checkUnchanged() {
	for _, filter := range b.unchanged {
		b.matches++
		b.add(nil, mongo.NewClientUpdateOneModel().SetFilter(filter).SetUpdate(bson.D{turn}))
	}
}

func (b *bulk) write(w driver.Write) {
	t := w.Table
	for i := range w.Len() {
		given := w.Row(i)
		id := placeOf(t, given[:t.Key]...)
		b.written[id] = true
		filter := bson.D{{Key: "_id", Value: id}}
		switch w.Kind {
		case driver.Insert:
			b.inserts++
			b.add(t, mongo.NewClientInsertOneModel().SetDocument(documentOf(t, given)))
		case driver.Delete:
			b.add(t, mongo.NewClientDeleteOneModel().SetFilter(filter))
		case driver.Put:
			b.matches++
			b.add(t, mongo.NewClientUpdateOneModel().SetFilter(filter).SetUpdate(putOf(t, given)).SetUpsert(true))
		case driver.Update:
			b.matches++
			if same := b.unchanged[id]; same != nil {
				filter = same
				delete(b.unchanged, id)
			}
			b.add(t, mongo.NewClientUpdateOneModel().SetFilter(filter).SetUpdate(updateOf(w.Change, given)))
		}
	}
}

// putOf returns the update that sets all columns of a row. It does not replace the document: a later release may have more fields
// there.
func putOf(t *driver.Table, row []any) bson.D {
	set, unset := documentOf(t, row)[1:], bson.D{}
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
	res, err := b.store.client.BulkWrite(ctx, b.all, options.ClientBulkWrite().SetOrdered(true))
	if bulk, ok := errors.AsType[mongo.ClientBulkWriteException](err); ok {
		for i, e := range bulk.WriteErrors {
			if e.Code == codeDuplicateKey && i < len(b.tables) && b.tables[i] != nil {
				return &racedError{err: &driver.ExistsError{Table: b.tables[i].Name, Err: err}}
			}
		}
	}
	switch {
	case err != nil:
		return err
	case res.MatchedCount+res.UpsertedCount != b.matches || res.InsertedCount != b.inserts:
		return &racedError{err: errMismatch}
	}
	b.deleted = res.DeletedCount
	return nil
}
