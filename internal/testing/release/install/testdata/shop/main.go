// Command shop is the README's job, as a user's program: a message comes twice, and a worker
// sends its invoice.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/sqlite"
)

func main() {
	if err := run(context.Background()); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	db, err := sqlite.Open(ctx, "shop.db", nil)
	if err != nil {
		return err
	}
	defer db.Close()
	if _, err := db.DB().Exec("CREATE TABLE stock (quantity INTEGER); INSERT INTO stock VALUES (10)"); err != nil {
		return err
	}
	for range 2 {
		left, err := once.Do(ctx, db, once.Message{Handler: "reserve-stock", ID: "message-1"}, reserve)
		if err != nil {
			return err
		}
		fmt.Println(left, "left")
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.Handle(worker, "send-invoice", func(_ context.Context, item string, _ occurrence.Claimed) error {
		fmt.Println("invoice for a", item)
		stop()
		return nil
	})
	if err := worker.Run(ctx); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}

func reserve(ctx context.Context, tx *sqlite.Tx) (left int, err error) {
	if err := tx.SQL.QueryRowContext(ctx, "UPDATE stock SET quantity = quantity - 1 RETURNING quantity").Scan(&left); err != nil {
		return 0, err
	}
	return left, tx.Record(ctx, "send-invoice", "order-1", "book")
}
