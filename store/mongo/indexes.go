package mongo

import (
	"context"
	"fmt"
	"slices"

	"github.com/countersign/countersign/store/internal/migrate"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// How many indexes the collections have beside that of _id: see indexField.
const (
	rowsIndexes   = 1
	eventsIndexes = 5
)

// checkIndexes returns a *store.UnusableError unless the collections have the indexes of createRows,
// under any names. It creates none: while one was missing, a record may have been stored twice.
func (s *Store) checkIndexes(ctx context.Context, version int) error {
	if s.isSharded() {
		problems, err := compareShardedIndexes(ctx, s.rows)
		if err != nil {
			return err
		}
		return migrate.Mismatch(version, problems)
	}
	ofRows, err := compareIndexes(ctx, s.rows, rowsIndexes)
	if err != nil {
		return err
	}
	ofEvents, err := compareIndexes(ctx, s.events, eventsIndexes)
	if err != nil {
		return err
	}
	return migrate.Mismatch(version, append(ofRows, ofEvents...))
}

// An indexSpec is an entry in the answer to listIndexes.
type indexSpec struct {
	Key       bson.D   `bson:"key"`
	IsUnique  bool     `bson:"unique"`
	IsSparse  bool     `bson:"sparse"`
	IsHidden  bool     `bson:"hidden"`
	Filter    bson.Raw `bson:"partialFilterExpression"`
	Collation struct {
		Locale string `bson:"locale"`
	} `bson:"collation"`
}

func compareIndexes(ctx context.Context, collection *mongo.Collection, count int) (problems []string, err error) {
	cursor, err := collection.Indexes().List(ctx)
	if hasCode(err, codeUnauthorized) {
		return probeIndexes(ctx, collection, count)
	}
	if err != nil {
		return nil, err
	}
	var specs []indexSpec
	if err := cursor.All(ctx, &specs); err != nil {
		return nil, err
	}
	for i := range count {
		if difference := compareIndex(specs, indexField(i)); difference != "" {
			problems = append(problems, describeIndex(collection, i)+" "+difference)
		}
	}
	return problems, nil
}

// compareIndex says why none of the indexes can serve for the field, or returns "".
func compareIndex(specs []indexSpec, field string) string {
	difference := "is missing"
	for _, spec := range specs {
		if len(spec.Key) != 1 || spec.Key[0].Key != field {
			continue
		}
		switch {
		case !spec.IsUnique:
			difference = "is not unique"
		case len(spec.Filter) > 0:
			difference = "has a filter"
		case !spec.IsSparse:
			difference = "is not sparse"
		case spec.Collation.Locale != "" && spec.Collation.Locale != "simple":
			difference = "has a collation"
		case spec.IsHidden:
			difference = "is hidden"
		default:
			return ""
		}
	}
	return difference
}

// probeIndexes is compareIndexes for a role without the action listIndexes. The server refuses a
// hint at an index that it lacks. That does not show whether an index is unique.
func probeIndexes(ctx context.Context, collection *mongo.Collection, count int) (problems []string, err error) {
	local := collection.Clone(options.Collection().SetReadConcern(readconcern.Local()))
	for i := range count {
		hint := bson.D{{Key: indexField(i), Value: 1}}
		nothing := bson.D{{Key: indexField(i), Value: ""}}
		_, err := local.CountDocuments(ctx, nothing, options.Count().SetHint(hint))
		if hasCode(err, codeBadValue) {
			problems = append(problems, describeIndex(collection, i)+" is missing")
		} else if err != nil {
			return nil, err
		}
	}
	return problems, nil
}

func describeIndex(collection *mongo.Collection, i int) string {
	return fmt.Sprintf("the unique sparse index {%s: 1} of %s", indexField(i), collection.Name())
}

// A unique index of a sharded collection must begin with the shard key, and then can't serve queries across partitions. So the
// indexes for queries are not unique, and one more keeps the first index of a table unique where it has to be. Rows that could
// be equal there are in one partition.

var shardKeyIndex = bson.D{{Key: partitionField, Value: 1}}

// A shardedIndex is an index of the sharded layout.
type shardedIndex struct {
	key      bson.D
	isSparse bool
	isUnique bool
}

func shardedIndexes() []shardedIndex {
	all := []shardedIndex{
		{key: shardKeyIndex},
		{key: bson.D{shardKeyIndex[0], {Key: indexField(0), Value: 1}}, isUnique: true},
	}
	for i := range eventsIndexes {
		all = append(all, shardedIndex{key: bson.D{{Key: indexField(i), Value: 1}}, isSparse: true})
	}
	return all
}

func createShardedIndexes(ctx context.Context, collection *mongo.Collection) error {
	var models []mongo.IndexModel
	for _, x := range shardedIndexes() {
		o := options.Index()
		if x.isSparse {
			o.SetSparse(true)
		}
		if x.isUnique {
			o.SetUnique(true).SetPartialFilterExpression(bson.M{uniqueField: true})
		}
		models = append(models, mongo.IndexModel{Keys: x.key, Options: o})
	}
	_, err := collection.Indexes().CreateMany(ctx, models)
	return err
}

// compareShardedIndexes is compareIndexes for the sharded layout.
func compareShardedIndexes(ctx context.Context, collection *mongo.Collection) (problems []string, err error) {
	cursor, err := collection.Indexes().List(ctx)
	if hasCode(err, codeUnauthorized) {
		return probeIndexes(ctx, collection, eventsIndexes)
	}
	if err != nil {
		return nil, err
	}
	var specs []indexSpec
	if err := cursor.All(ctx, &specs); err != nil {
		return nil, err
	}
	for _, x := range shardedIndexes() {
		if !slices.ContainsFunc(specs, x.isServedBy) {
			problems = append(problems, fmt.Sprintf("the index on %q of %s is missing or was changed", fieldsOf(x.key), collection.Name()))
		}
	}
	return problems, nil
}

func (x shardedIndex) isServedBy(spec indexSpec) bool {
	isBinary := spec.Collation.Locale == "" || spec.Collation.Locale == "simple"
	hasFilter := len(spec.Filter) > 0
	return slices.Equal(fieldsOf(spec.Key), fieldsOf(x.key)) && spec.IsUnique == x.isUnique && hasFilter == x.isUnique && isBinary && !spec.IsHidden
}

func fieldsOf(key bson.D) (names []string) {
	for _, e := range key {
		names = append(names, e.Key)
	}
	return names
}
