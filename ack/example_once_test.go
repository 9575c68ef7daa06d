package ack_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/store/sqlite"
)

// A broker delivers an order twice. Both deliveries are acknowledged, and the stock goes down once.
func ExampleOnce() {
	ctx := context.Background()
	folder, err := os.MkdirTemp("", "shop-")
	if err != nil {
		log.Fatal(err)
	}
	defer func() { _ = os.RemoveAll(folder) }()
	db, err := sqlite.Open(ctx, filepath.Join(folder, "shop.db"), nil)
	if err != nil {
		log.Fatal(err)
	}
	defer db.Close()
	if _, err := db.DB().Exec("CREATE TABLE stock (item TEXT, quantity INTEGER); INSERT INTO stock VALUES ('book', 10)"); err != nil {
		log.Fatal(err)
	}

	// In a service, the source comes from the module of your broker, such as brokers/kafka.
	order := ack.Message{ID: "1", Key: "order-42", Payload: []byte("book"), PublishedAt: time.Now()}
	source := newBroker(order, order)

	reserve := func(ctx context.Context, tx *sqlite.Tx, m ack.Message) (struct{}, error) {
		_, err := tx.SQL.ExecContext(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = ?", string(m.Payload))
		return struct{}{}, err
	}
	// Once runs until ctx ends, or until the source does, as this one does after two deliveries.
	if err := ack.Once(ctx, source, db, "reserve-stock", reserve, ack.Options{}); !errors.Is(err, countersign.ErrClosed) {
		log.Fatal(err)
	}

	var left int
	if err := db.DB().QueryRow("SELECT quantity FROM stock").Scan(&left); err != nil {
		log.Fatal(err)
	}
	fmt.Println("the broker was told:", source.told["order-42"])
	fmt.Println("books left:", left)
	// Output:
	// the broker was told: [ack ack]
	// books left: 9
}
