package rabbitmq_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	amqp "github.com/rabbitmq/amqp091-go"
)

// must ends the example if there is an error.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// A relay publishes the message of a transaction, and a consumer handles it once. The example needs a broker at $AMQP_URL.
func Example() {
	url := os.Getenv("AMQP_URL")
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	conn := must(amqp.Dial(url))
	defer conn.Close()
	channel := must(conn.Channel())
	must(channel.QueueDeclare("orders", true, false, false, false, amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum}))

	dial := func() (*amqp.Connection, error) { return amqp.Dial(url) }
	source := rabbitmq.Source(dial, "orders", rabbitmq.SourceOptions{})
	toOrders := func(relay.Publication) string { return "orders" } // one queue keeps a key's order
	publisher := rabbitmq.New(dial, rabbitmq.Options{RoutingKey: toOrders})
	defer publisher.Close()

	db := memory.New() // or a database: then tx has your own rows, too
	err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		return relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: "order-42", Payload: []byte("placed")})
	})
	if err != nil {
		log.Fatal(err)
	}
	go func() { _ = relay.New(db, publisher, relay.Options{}).Run(ctx) }()

	err = ack.Once(ctx, source, db, "bill", func(_ context.Context, _ *memory.Tx, m ack.Message) (struct{}, error) {
		defer stop()
		fmt.Println(string(m.Payload))
		return struct{}{}, nil
	}, ack.Options{})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
}
