package mongo_test

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/countersign/countersign/store/mongo"
	"go.mongodb.org/mongo-driver/v2/bson"
)

// Your document and the job commit together. The example needs a replica set.
func Example() {
	ctx := context.Background()
	db, err := mongo.Open(ctx, os.Getenv("MONGO_URI"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = db.Close() }()

	orders := db.Database().Collection("orders")
	err = db.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error {
		if _, err := orders.InsertOne(ctx, bson.M{"_id": "order-42"}); err != nil { // ctx carries the transaction
			return err
		}
		return tx.Record(ctx, "send-invoice", "order-42", map[string]int{"cents": 1999})
	})
	fmt.Println(err)
}
