package main

import (
	"context"
	"crypto/rand"
	"errors"

	"github.com/countersign/countersign/bench/internal/meter"
	csmongo "github.com/countersign/countersign/store/mongo"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

type mongoBackend struct {
	shop[*csmongo.Tx]
	orders *mongo.Collection
	store  *csmongo.Store
	dialer countingDialer
}

func openMongo(ctx context.Context) (backend, error) {
	uri, err := addressIn("COUNTERSIGN_TEST_MONGO_URI")
	if err != nil {
		return nil, err
	}
	b := &mongoBackend{}
	client, err := mongo.Connect(options.Client().ApplyURI(uri).SetDialer(&b.dialer).SetMonitor(csmongo.Monitor(nil)))
	if err != nil {
		return nil, err
	}
	b.orders = client.Database("bench_" + rand.Text()).Collection("orders")
	if err := b.openShop(ctx); err != nil {
		return nil, errors.Join(err, b.drop())
	}
	return b, nil
}

func (b *mongoBackend) openShop(ctx context.Context) (err error) {
	database := b.orders.Database()
	if err := database.CreateCollection(ctx, b.orders.Name()); err != nil {
		return err
	}
	opts := &csmongo.Options{Database: database.Name()}
	if err := csmongo.Migrate(ctx, database.Client(), opts); err != nil {
		return err
	}
	if b.store, err = csmongo.New(ctx, database.Client(), opts); err != nil {
		return err
	}
	b.shop = shop[*csmongo.Tx]{
		db: b.store,
		insertOrder: func(ctx context.Context, _ *csmongo.Tx, number int) error {
			_, err := b.orders.InsertOne(ctx, bson.M{"_id": number, "marks": 0})
			return err
		},
		markOrder: func(ctx context.Context, _ *csmongo.Tx, number int) error {
			_, err := b.orders.UpdateByID(ctx, number, bson.M{"$inc": bson.M{"marks": 1}})
			return err
		},
	}
	return nil
}

func (b *mongoBackend) drop() error {
	var err error
	if b.store != nil {
		err = b.store.Close()
	}
	ctx := context.Background()
	database := b.orders.Database()
	return errors.Join(err, database.Drop(ctx), database.Client().Disconnect(ctx))
}

// readCounters returns the commits and the documents of the whole server. The commits are those of transactions.
func (b *mongoBackend) readCounters(ctx context.Context) (figures, error) {
	var status struct {
		PID          int `bson:"pid"`
		Transactions struct {
			Committed float64 `bson:"totalCommitted"`
		} `bson:"transactions"`
		Metrics struct {
			QueryExecutor struct {
				Documents float64 `bson:"scannedObjects"`
			} `bson:"queryExecutor"`
		} `bson:"metrics"`
	}
	if err := b.orders.Database().RunCommand(ctx, bson.M{"serverStatus": 1}).Decode(&status); err != nil {
		return nil, err
	}
	totals := figures{
		requests: float64(b.dialer.requests.Load()),
		commits:  status.Transactions.Committed,
		rowsRead: status.Metrics.QueryExecutor.Documents,
	}
	if took, err := meter.ServerTime("mongod", status.PID); err == nil { // a server in a container has no such figure
		totals[serverTime] = microseconds(took)
	}
	return totals, nil
}

func (b *mongoBackend) countOrders(ctx context.Context) (orderCounts, error) {
	var failures error
	count := func(filter bson.M) int {
		n, err := b.orders.CountDocuments(ctx, filter)
		failures = errors.Join(failures, err)
		return int(n)
	}
	counts := orderCounts{
		all:        count(bson.M{}),
		markedOnce: count(bson.M{"marks": 1}),
		markedMore: count(bson.M{"marks": bson.M{"$gt": 1}}),
	}
	return counts, failures
}
