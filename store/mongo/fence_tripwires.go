package mongo

import (
	"context"
	"math"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/driver"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// formerLeases stands for the table in which the seventh format has the leases of relays. It is only good for places.
var formerLeases = &driver.Table{Name: "relay_leases"}

// plantTripwires makes the claims and the pruning of old processes fail, which would find nothing in an empty fence,
// and so write nothing. A tripwire is a document without columns, in a place where those begin to read. An old process
// takes it for damage, looks for the cause, and reports the schema's version.
//
// The queues of tenants get none, because an erasure would leave their names there.
func (s *Store) plantTripwires(ctx context.Context, rows, events string) error {
	db := s.Database()
	queues := &driver.Table{Name: "queues"}
	type tripwire struct{ collection, field, place string }
	all := []tripwire{
		{rows, "_id", placeOf(queues, int64(math.MaxInt64))},
		{events, indexField(1), placeOf(formerLeases, int64(1))}, // by the time
	}
	eventStores, err := s.listValues(ctx, rows, "queues", "_id", "event_store")
	if err != nil {
		return err
	}
	pendingKinds, err := s.listValues(ctx, rows, "outbox", indexField(0), "kind")
	if err != nil {
		return err
	}
	for _, kind := range pendingKinds {
		all = append(all, tripwire{events, indexField(0), placeOf(formerLeases, kind, int64(1))})
	}
	for _, name := range eventStores {
		all = append(all,
			tripwire{rows, indexField(0), placeOf(queues, name, int64(0), countersign.DefaultScope().Namespace)},
			tripwire{rows, indexField(0), placeOf(queues, name, int64(1), "")}) // that of the application
	}
	for _, t := range all {
		document := bson.M{"_id": t.place, "fence": fenceMark}
		document[t.field] = t.place
		if _, err := db.Collection(t.collection).InsertOne(ctx, document); err != nil && !hasCode(err, codeDuplicateKey) {
			return err
		}
	}
	return nil
}

// listValues returns the distinct texts in a column of the moved rows that a table has in the index of a field.
func (s *Store) listValues(ctx context.Context, rows, table, field, column string) (values []string, _ error) {
	newest := options.Collection().SetReadConcern(readconcern.Majority())
	moved := s.Database().Collection(rows+movedSuffix, newest)
	first := placeOf(&driver.Table{Name: table})
	err := moved.Distinct(ctx, column, bson.M{field: span{low: first, high: beyond(first)}.filter()}).Decode(&values)
	return values, err
}
