package store_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/sqlite"
)

func open(ctx context.Context, backend, address string) (*store.Database, error) {
	if backend == "sqlite" {
		return store.Any(sqlite.Open(ctx, address, nil)) // or postgres.Open, mongo.Open
	}
	return store.Any(memory.New(), nil)
}

func ExampleAny() {
	ctx := context.Background()
	db, err := open(ctx, "memory", "")
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()

	for delivery := range 2 {
		answer, err := once.Do(ctx, db, once.Message{Handler: "place-order", ID: "order-42"}, func(ctx context.Context, tx store.Tx) (int, error) {
			return delivery, tx.Record(ctx, "send-invoice", "order-42", nil)
		})
		fmt.Println("answered by delivery", answer, err)
	}
	// Output:
	// answered by delivery 0 <nil>
	// answered by delivery 0 <nil>
}
