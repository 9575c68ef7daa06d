package natsjetstream_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func handleOrder(ctx context.Context, tx *sqlite.Tx, m ack.Message) (struct{}, error) {
	var err error
	switch m.Kind {
	case "orders.placed":
		_, err = tx.SQL.ExecContext(ctx, "INSERT INTO parcels VALUES (?, ?, 'open')", m.OrderKey, m.Payload)
	case "orders.cancelled":
		_, err = tx.SQL.ExecContext(ctx, "UPDATE parcels SET state = 'cancelled' WHERE order_id = ?", m.OrderKey)
	case "orders.rated": // this service has nothing to do for that kind
	default:
		err = ack.Safe(fmt.Errorf("unknown kind %q", m.Kind))
	}
	return struct{}{}, err
}

func runShipping(ctx context.Context, db *sqlite.Store, url string) error {
	nc, err := nats.Connect(url, nats.MaxReconnects(-1), nats.PingInterval(5*time.Second))
	if err != nil {
		return err
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	stream, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}})
	if err != nil {
		return err
	}
	consumer, err := stream.CreateOrUpdateConsumer(ctx, jetstream.ConsumerConfig{Durable: "shipping"})
	if err != nil {
		return err
	}
	source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{})
	publisher := natsjetstream.New(js, natsjetstream.Options{})

	service := app.New(db, app.Options{Publisher: publisher, Keep: 30 * 24 * time.Hour})
	service.Add(func(ctx context.Context) error {
		return ack.Once(ctx, source, db, "shipping", handleOrder, ack.Options{AttemptLimit: 20, StoreErrorText: true})
	})
	return service.Run(ctx)
}

// A service publishes several kinds of outbox messages, and consumes them with one handler.
func Example_service() {
	folder := must(os.MkdirTemp("", "nats"))
	defer func() { _ = os.RemoveAll(folder) }()
	server := startServer(folder, -1)
	defer server.Shutdown()

	ctx, stop := context.WithTimeout(context.Background(), exampleTimeout)
	defer stop()
	db := must(sqlite.Open(ctx, filepath.Join(folder, "shipping.db"), nil))
	defer func() { _ = db.Close() }()
	must(db.DB().ExecContext(ctx, "CREATE TABLE parcels (order_id TEXT PRIMARY KEY, item BLOB, state TEXT)"))
	err := relay.Send(ctx, db,
		relay.Message{Kind: "orders.placed", Key: "order-42", Payload: []byte("book")},
		relay.Message{Kind: "orders.rated", Key: "order-42"},
		relay.Message{Kind: "orders.cancelled", Key: "order-42"})
	if err != nil {
		log.Print(err)
		return
	}

	var order, item string
	go func() { // the example ends when the parcel is cancelled; a service runs until it is stopped
		defer stop()
		const query = "SELECT order_id, item FROM parcels WHERE state = 'cancelled'"
		for ctx.Err() == nil && db.DB().QueryRowContext(ctx, query).Scan(&order, &item) != nil {
			time.Sleep(20 * time.Millisecond)
		}
	}()
	fmt.Println(runShipping(ctx, db, server.ClientURL()))
	fmt.Printf("the %s of %s is cancelled\n", item, order)
	// Output:
	// <nil>
	// the book of order-42 is cancelled
}
