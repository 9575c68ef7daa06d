package watermill_test

import (
	"context"
	"fmt"
	"log"

	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/countersign/countersign/brokers/watermill"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

// An order is committed together with its effect, a relay publishes the effect, and a subscriber receives it.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	broker := gochannel.NewGoChannel(gochannel.Config{BlockPublishUntilSubscriberAck: true}, nil) // or another one
	messages, err := broker.Subscribe(ctx, "orders")
	if err != nil {
		log.Fatal(err)
	}

	db := memory.New() // or a database
	placed := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(`{"item":"book"}`)}
	if _, err := db.CommitOwner(ctx, durable.Commit{
		Owner:   "order-42",
		Create:  true,
		Inbox:   durable.Inbox{ID: "message-1", Fingerprint: durable.FingerprintPayload(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("place order 42")})},
		State:   durable.Append(placed),
		Effects: []durable.Intent{{ID: "announce", Kind: "orders", Payload: placed}},
	}); err != nil {
		log.Fatal(err)
	}

	go func() { _ = relay.New(db, watermill.New(broker, watermill.Options{}), relay.Options{}).Run(ctx) }()

	msg := <-messages
	fmt.Printf("%s: %s\n", msg.Metadata.Get(watermill.MetadataOwner), msg.Payload)
	msg.Ack()
	// Output: order-42: {"item":"book"}
}
