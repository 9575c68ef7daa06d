package reuse

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/mongo"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

var mongoPool = &pool{
	kind:   serverenv.Mongo,
	create: withClient(createOnMongo),
	empty:  withClient(emptyOnMongo),
	drop:   withClient(func(ctx context.Context, db *driver.Database) error { return db.Drop(ctx) }),
}

// Mongo is like mongotest.New, with a borrowed database. The test may create its own collections.
func Mongo(t testing.TB) *countersigntest.Database[*mongo.Store] {
	t.Helper()
	server, name := MongoDatabase(t)
	return countersigntest.New(t, func(ctx context.Context, o countersigntest.Options) (*mongo.Store, error) {
		return mongo.Open(ctx, server, &mongo.Options{Database: name, Clock: o.Clock, Faults: o.Faults})
	})
}

// MongoDatabase borrows a database, and returns its name with the connection string of the server.
func MongoDatabase(t testing.TB) (server, name string) {
	t.Helper()
	return mongoPool.borrow(t)
}

func withClient(f func(context.Context, *driver.Database) error) change {
	return func(ctx context.Context, server, name string) error {
		client, err := driver.Connect(options.Client().ApplyURI(server).SetWriteConcern(writeconcern.Majority()))
		if err != nil {
			return err
		}
		defer func() { _ = client.Disconnect(ctx) }()
		return f(ctx, client.Database(name))
	}
}

func createOnMongo(ctx context.Context, db *driver.Database) error {
	return mongo.Migrate(ctx, db.Client(), &mongo.Options{Database: db.Name()})
}

// emptyOnMongo keeps the schema's versions, empties the store's two collections of records, and drops all others.
func emptyOnMongo(ctx context.Context, db *driver.Database) error {
	names, err := db.ListCollectionNames(ctx, bson.D{})
	if err != nil {
		return err
	}
	for _, name := range names {
		switch name {
		case mongo.DefaultPrefix + "schema":
		case mongo.DefaultPrefix + "rows", mongo.DefaultPrefix + "events":
			err = errors.Join(err, emptyCollection(ctx, db.Collection(name)))
		default:
			err = errors.Join(err, db.Collection(name).Drop(ctx))
		}
	}
	return err
}

// emptyCollection waits for the transactions that a test has left open, because they could commit later. For that it
// sends collMod, which locks the whole collection.
func emptyCollection(ctx context.Context, c *driver.Collection) error {
	if err := c.Database().RunCommand(ctx, bson.D{{Key: "collMod", Value: c.Name()}}).Err(); err != nil {
		return err
	}
	_, err := c.DeleteMany(ctx, bson.D{})
	return err
}
