package mongo_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"go.mongodb.org/mongo-driver/v2/bson"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	mongooptions "go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A connection string that can't be read is refused without being quoted, since
// it may contain a password.
func ExampleOpen() {
	_, err := mongo.Open(context.Background(), "mongodb://user:secret@/", nil)
	fmt.Println(errors.Is(err, countersign.ErrMalformed))
	// Output:
	// true
}

func ExampleNew() {
	ctx := context.Background()
	client, err := mongodriver.Connect(mongooptions.Client().ApplyURI("mongodb://localhost").SetMonitor(mongo.Monitor(nil)))
	if err != nil {
		log.Fatal(err)
	}
	options := &mongo.Options{Database: "shop"}
	if err := mongo.Migrate(ctx, client, options); err != nil {
		log.Fatal(err)
	}
	db, err := mongo.New(ctx, client, options)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
}

// A ledger entry commits on one shard with the answer to its message, if the two collections have the same zones. Its
// _id names the message, so no other shard can get an entry with that _id.
func ExampleMessageShardKey() {
	ctx := context.Background()
	db, openErr := mongo.Open(ctx, "mongodb://router1,router2/shop", nil)
	if openErr != nil {
		log.Fatal(openErr)
	}
	defer db.Close()

	message := once.Message{Handler: "book-payment", ID: "message-1"}
	_, err := once.Do(ctx, db, message, func(ctx context.Context, _ *mongo.Tx) (string, error) {
		entry := bson.M{"_id": message.Handler + "/" + message.ID, "p": mongo.MessageShardKey(message.Handler, message.ID)}
		_, err := db.Database().Collection("ledger").InsertOne(ctx, entry)
		return "booked", err
	})
	fmt.Println(err)
}
