package natsjetstream_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// A message is published after a transaction with your own rows has committed.
func Example_send() {
	folder := must(os.MkdirTemp("", "nats"))
	defer func() { _ = os.RemoveAll(folder) }()
	server := startServer(folder, -1)
	defer server.Shutdown()

	ctx, stop := context.WithTimeout(context.Background(), exampleTimeout)
	defer stop()
	nc := must(nats.Connect(server.ClientURL(), nats.Timeout(exampleTimeout)))
	defer nc.Close()
	js := must(jetstream.New(nc))
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}}))

	db := memory.New() // or sqlite.Open, postgres.Open, mongo.Open: then tx has your own rows, too
	err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		// … your own rows …
		return relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: "order-42", Payload: []byte(`{"item":"book"}`)})
	})
	if err != nil {
		log.Fatal(err)
	}

	go func() { _ = relay.New(db, natsjetstream.New(js, natsjetstream.Options{}), relay.Options{}).Run(ctx) }()

	consumer := must(js.CreateConsumer(ctx, "orders", jetstream.ConsumerConfig{AckPolicy: jetstream.AckExplicitPolicy}))
	msg := must(consumer.Next(jetstream.FetchMaxWait(exampleTimeout), jetstream.FetchHeartbeat(time.Minute)))
	fmt.Printf("%s of %s: %s\n", msg.Subject(), msg.Headers().Get(natsjetstream.HeaderKey), msg.Data())
	// Output: orders.placed of order-42: {"item":"book"}
}

// Prepare turns each message into a CloudEvent in binary mode.
func ExampleOptions_cloudEvents() {
	folder := must(os.MkdirTemp("", "nats"))
	defer func() { _ = os.RemoveAll(folder) }()
	server := startServer(folder, -1)
	defer server.Shutdown()

	ctx, stop := context.WithTimeout(context.Background(), exampleTimeout)
	defer stop()
	nc := must(nats.Connect(server.ClientURL(), nats.Timeout(exampleTimeout)))
	defer nc.Close()
	js := must(jetstream.New(nc))
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}}))

	publisher := natsjetstream.New(js, natsjetstream.Options{
		Prepare: func(_ context.Context, p relay.Publication, m *nats.Msg) error {
			m.Header.Set("ce-datacontenttype", "application/json")
			m.Header.Set("ce-specversion", "1.0")
			m.Header.Set("ce-source", "/shop")
			m.Header.Set("ce-type", p.Effect.Kind)
			m.Header.Set("ce-id", p.ID)
			return nil
		},
	})

	db := memory.New() // or a database
	if err := relay.Send(ctx, db, relay.Message{Kind: "orders.placed", Payload: []byte(`{"id":"42"}`)}); err != nil {
		log.Fatal(err)
	}
	go func() { _ = relay.New(db, publisher, relay.Options{}).Run(ctx) }()

	consumer := must(js.CreateConsumer(ctx, "orders", jetstream.ConsumerConfig{AckPolicy: jetstream.AckExplicitPolicy}))
	msg := must(consumer.Next(jetstream.FetchMaxWait(exampleTimeout), jetstream.FetchHeartbeat(time.Minute)))
	fmt.Println(msg.Headers().Get("ce-source"), msg.Headers().Get("ce-type"))
	// Output: /shop orders.placed
}

// Each order is handled once. A rejected message would become a dead letter in the database.
func ExampleSource() {
	folder := must(os.MkdirTemp("", "nats"))
	defer func() { _ = os.RemoveAll(folder) }()
	server := startServer(folder, -1)
	defer server.Shutdown()

	ctx, stop := context.WithTimeout(context.Background(), exampleTimeout)
	defer stop()
	nc := must(nats.Connect(server.ClientURL(), nats.Timeout(exampleTimeout)))
	defer nc.Close()
	js := must(jetstream.New(nc))
	must(js.CreateStream(ctx, jetstream.StreamConfig{Name: "orders", Subjects: []string{"orders.>"}}))
	must(js.Publish(ctx, "orders.new", []byte("book"), jetstream.WithMsgID("order-42")))
	consumer := must(js.CreateConsumer(ctx, "orders", jetstream.ConsumerConfig{Durable: "place", FilterSubject: "orders.new"}))
	db := memory.New() // or a database

	source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{JetStream: js})
	err := ack.Once(ctx, source, db, "place-order", func(ctx context.Context, tx *memory.Tx, m ack.Message) (struct{}, error) {
		fmt.Printf("%s: %s\n", m.Key, m.Payload)
		stop()
		return struct{}{}, relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: m.Key, Payload: m.Payload})
	}, ack.Options{})
	fmt.Println(err)
	// Output:
	// order-42: book
	// context canceled
}
