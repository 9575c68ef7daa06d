package watermill_test

import (
	"context"
	"fmt"
	"log"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/gochannel"
	"github.com/countersign/countersign/brokers/watermill"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

// A decorator adds the metadata that a consumer needs, such as the name by which Watermill's CQRS finds a handler.
func ExampleNew_metadata() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	broker := gochannel.NewGoChannel(gochannel.Config{BlockPublishUntilSubscriberAck: true}, nil)
	messages, err := broker.Subscribe(ctx, "OrderPlaced")
	if err != nil {
		log.Fatal(err)
	}

	named, err := message.MessageTransformPublisherDecorator(func(m *message.Message) {
		m.Metadata.Set("name", m.Metadata.Get(watermill.MetadataKind))
	})(broker)
	if err != nil {
		log.Fatal(err)
	}
	publisher := watermill.New(named, watermill.Options{})

	db := memory.New() // or a database
	if err := relay.Send(ctx, db, relay.Message{Kind: "OrderPlaced", Payload: []byte(`{"id":"42"}`)}); err != nil {
		log.Fatal(err)
	}
	go func() { _ = relay.New(db, publisher, relay.Options{}).Run(ctx) }()

	msg := <-messages
	fmt.Printf("%s: %s\n", msg.Metadata.Get("name"), msg.Payload)
	msg.Ack()
	// Output: OrderPlaced: {"id":"42"}
}
