package bench

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"testing"
	"time"

	csmongo "github.com/countersign/countersign/store/mongo"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

// newShopDatabase returns a new database with the collections of a shop, on a client of its own.
func newShopDatabase(b *testing.B) (*mongo.Database, *network) {
	b.Helper()
	uri := os.Getenv("COUNTERSIGN_TEST_MONGO_URI")
	if uri == "" {
		b.Skip("COUNTERSIGN_TEST_MONGO_URI names no server")
	}
	n := &network{}
	o := options.Client().ApplyURI(uri).SetWriteConcern(writeconcern.Majority()).SetDialer(n)
	client, err := mongo.Connect(o.SetMonitor(csmongo.Monitor(nil)))
	must(b, err)
	db := client.Database(fmt.Sprintf("bench_%x", rand.Uint64()))
	b.Cleanup(func() {
		_ = db.Drop(context.Background())
		_ = client.Disconnect(context.Background())
	})
	for _, name := range []string{"inbox", "orders", "jobs"} {
		must(b, db.CreateCollection(b.Context(), name))
	}
	return db, n
}

func newMongoStore(b *testing.B, in *mongo.Database) *csmongo.Store {
	b.Helper()
	opts := &csmongo.Options{Database: in.Name()}
	must(b, csmongo.Migrate(b.Context(), in.Client(), opts))
	db, err := csmongo.New(b.Context(), in.Client(), opts)
	must(b, err)
	b.Cleanup(func() { _ = db.Close() })
	return db
}

// mongoShops compares with three plain inserts in a transaction, because River has no driver for MongoDB.
func mongoShops(b *testing.B) (this, peer shop) {
	ours, ourNetwork := newShopDatabase(b)
	db := newMongoStore(b, ours)
	orders := ours.Collection("orders")
	writeOrder := func(ctx context.Context, _ *csmongo.Tx, id string) error {
		_, err := orders.InsertOne(ctx, bson.M{"_id": id})
		return err
	}
	return shop{handle: handleOnce(db, writeOrder, recordTyped), network: ourNetwork}, mongoPeer(b)
}

func mongoPeer(b *testing.B) shop {
	db, n := newShopDatabase(b)
	answers := db.Collection("inbox")
	orders := db.Collection("orders")
	jobs := db.Collection("jobs")
	// A worker would need this index to find the due jobs.
	_, err := jobs.Indexes().CreateOne(b.Context(), mongo.IndexModel{Keys: bson.D{{Key: "state", Value: 1}, {Key: "due", Value: 1}}})
	must(b, err)
	insertAll := func(ctx context.Context, id string) error {
		if _, err := answers.InsertOne(ctx, bson.M{"_id": id, "answer": id}); err != nil {
			return err
		}
		if _, err := orders.InsertOne(ctx, bson.M{"_id": id}); err != nil {
			return err
		}
		_, err := jobs.InsertOne(ctx, bson.M{"kind": invoiceKind, "order": id, "state": "waiting", "due": time.Now()})
		return err
	}
	return shop{network: n, handle: func(ctx context.Context, id string) error {
		session, err := db.Client().StartSession()
		if err != nil {
			return err
		}
		defer session.EndSession(ctx)
		_, err = session.WithTransaction(ctx, func(ctx context.Context) (any, error) { return nil, insertAll(ctx, id) })
		return err
	}}
}
