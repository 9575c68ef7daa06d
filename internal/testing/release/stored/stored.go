// Package stored reads the files in which tests keep the databases of releases, and dumps and restores those of MongoDB.
package stored

import (
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// ReadFile returns the content of a file, which it unpacks if its name ends in .gz.
func ReadFile(t testing.TB, name string) []byte {
	t.Helper()
	data, err := os.ReadFile(name)
	require.NoError(t, err)
	if strings.HasSuffix(name, ".gz") {
		z, err := gzip.NewReader(bytes.NewReader(data))
		require.NoError(t, err)
		data, err = io.ReadAll(z)
		require.NoError(t, err)
	}
	return data
}

// A MongoDump has the collections of a database. Its BSON is the format of the files.
type MongoDump struct {
	Collections []MongoCollection `bson:"collections"`
}

// A MongoCollection has all that is needed to create a collection again.
type MongoCollection struct {
	Name      string     `bson:"name"`
	Options   bson.D     `bson:"options"` // such as its validator
	Indexes   []bson.D   `bson:"indexes"` // as listIndexes returns them, without that of the _id
	Documents []bson.Raw `bson:"documents"`
}

// DumpMongo reads a whole database.
func DumpMongo(t testing.TB, db *mongo.Database) (dump MongoDump) {
	t.Helper()
	listed, err := db.ListCollections(t.Context(), bson.D{})
	require.NoError(t, err)
	var collections []MongoCollection
	require.NoError(t, listed.All(t.Context(), &collections))
	// Heartbeats and tickets are no stored data. Their collection appears with its first write.
	collections = slices.DeleteFunc(collections, func(c MongoCollection) bool { return strings.HasSuffix(c.Name, "_coordination") })
	slices.SortFunc(collections, func(a, b MongoCollection) int { return strings.Compare(a.Name, b.Name) })
	for _, c := range collections {
		indexes, err := db.Collection(c.Name).Indexes().List(t.Context())
		require.NoError(t, err)
		require.NoError(t, indexes.All(t.Context(), &c.Indexes))
		c.Indexes = slices.DeleteFunc(c.Indexes, func(index bson.D) bool {
			return slices.ContainsFunc(index, func(e bson.E) bool { return e.Key == "name" && e.Value == "_id_" })
		})
		documents, err := db.Collection(c.Name).Find(t.Context(), bson.D{})
		require.NoError(t, err)
		require.NoError(t, documents.All(t.Context(), &c.Documents))
		dump.Collections = append(dump.Collections, c)
	}
	return dump
}

// RestoreMongo fills an empty database from the BSON of a [MongoDump].
func RestoreMongo(t testing.TB, db *mongo.Database, data []byte) {
	t.Helper()
	var dump MongoDump
	require.NoError(t, bson.Unmarshal(data, &dump))
	for _, c := range dump.Collections {
		require.NoError(t, db.RunCommand(t.Context(), append(bson.D{{Key: "create", Value: c.Name}}, c.Options...)).Err())
		if len(c.Indexes) > 0 {
			require.NoError(t, db.RunCommand(t.Context(), bson.D{{Key: "createIndexes", Value: c.Name}, {Key: "indexes", Value: c.Indexes}}).Err())
		}
		if len(c.Documents) > 0 {
			_, err := db.Collection(c.Name).InsertMany(t.Context(), c.Documents)
			require.NoError(t, err)
		}
	}
}
