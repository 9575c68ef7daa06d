package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store/postgres"
)

// Your row and the job commit together. The example needs a server, and a table named orders.
func Example() {
	ctx := context.Background()
	db, err := postgres.Open(ctx, os.Getenv("DATABASE_URL"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = db.Close() }()

	err = db.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
		if _, err := tx.PGX.Exec(ctx, "INSERT INTO orders (id) VALUES ($1)", "order-42"); err != nil {
			return err
		}
		return tx.Record(ctx, "send-invoice", "order-42", map[string]int{"cents": 1999})
	})
	fmt.Println(err)
}

// An error of Open has a kind, which tells you whether another attempt can help.
func ExampleOpen() {
	_, err := postgres.Open(context.Background(), "postgres://localhost:no-port/shop", nil)
	fmt.Println("malformed:", errors.Is(err, countersign.ErrMalformed))
	fmt.Println("retryable:", errors.Is(err, countersign.ErrRetryable))
	// Output:
	// malformed: true
	// retryable: false
}
