package natsjetstream_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// exampleTimeout replaces the timeouts of the NATS client, which are too short for a busy machine.
const exampleTimeout = 5 * time.Minute

// must ends the example if there is an error.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// An order is committed together with its effect, a relay publishes the effect, and a consumer reads it.
func Example() {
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

	db := memory.New() // or a database
	placed := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(`{"item":"book"}`)}
	must(db.CommitOwner(ctx, durable.Commit{
		Owner:   "order-42",
		Create:  true,
		Inbox:   durable.Inbox{ID: "message-1", Fingerprint: durable.FingerprintPayload(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("place order 42")})},
		State:   durable.Append(placed),
		Effects: []durable.Intent{{ID: "announce", Kind: "orders.placed", Payload: placed}},
	}))

	go func() { _ = relay.New(db, natsjetstream.New(js, natsjetstream.Options{}), relay.Options{}).Run(ctx) }()

	consumer := must(js.CreateConsumer(ctx, "orders", jetstream.ConsumerConfig{AckPolicy: jetstream.AckExplicitPolicy}))
	msg := must(consumer.Next(jetstream.FetchMaxWait(exampleTimeout), jetstream.FetchHeartbeat(time.Minute)))
	fmt.Printf("%s of %s: %s\n", msg.Subject(), msg.Headers().Get(natsjetstream.HeaderOwner), msg.Data())
	if err := msg.Ack(); err != nil {
		log.Fatal(err)
	}
	// Output: orders.placed of order-42: {"item":"book"}
}
