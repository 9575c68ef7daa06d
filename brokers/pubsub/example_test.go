package pubsub_test

import (
	"context"
	"fmt"
	"log"

	gcppubsub "cloud.google.com/go/pubsub/v2"
	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"cloud.google.com/go/pubsub/v2/pstest"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/pubsub"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

// must ends the example if there is an error.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// exampleClient starts a pstest with these topics. Each has a subscription of the same name.
func exampleClient(ids ...string) (client *gcppubsub.Client, stop func()) {
	server := pstest.NewServerWithAddress("127.0.0.1:0")
	client = must(newClient(server.Addr))
	for _, id := range ids {
		topic := must(client.TopicAdminClient.CreateTopic(context.Background(), &pubsubpb.Topic{Name: "projects/p/topics/" + id}))
		must(client.SubscriptionAdminClient.CreateSubscription(context.Background(), &pubsubpb.Subscription{
			Name: "projects/p/subscriptions/" + id, Topic: topic.Name, AckDeadlineSeconds: 60, EnableMessageOrdering: true, EnableExactlyOnceDelivery: true,
		}))
	}
	return client, func() {
		_ = client.Close()
		_ = server.Close()
	}
}

// A transaction sends a message, a relay publishes it, and a consumer handles it once.
func Example() {
	client, stopServer := exampleClient("orders") // yours comes from pubsub.NewClient
	defer stopServer()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db := memory.New() // or a database

	err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		// … your own rows …
		return relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: "order-42", Payload: []byte(`{"item":"book"}`)})
	})
	if err != nil {
		log.Fatal(err)
	}
	toOrders := func(relay.Publication) string { return "orders" } // one topic keeps a key's order
	publisher := pubsub.New(client, pubsub.Options{Topic: toOrders})
	go func() { _ = relay.New(db, publisher, relay.Options{}).Run(ctx) }()

	source := pubsub.Source(client, "orders", pubsub.SourceOptions{ExactlyOnce: true})
	err = ack.Once(ctx, source, db, "ship", func(_ context.Context, _ *memory.Tx, m ack.Message) (struct{}, error) {
		fmt.Printf("shipping %s\n", m.Payload)
		stop()
		return struct{}{}, nil
	}, ack.Options{})
	fmt.Println(err)
	// Output:
	// shipping {"item":"book"}
	// context canceled
}

const uploaded = "OBJECT_FINALIZE" //nolint:misspell // the name that Cloud Storage uses

// Cloud Storage can announce one upload twice, with two message IDs. The object and its generation identify it.
func ExampleSource_cloudStorage() {
	client, stopServer := exampleClient("uploads")
	defer stopServer()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	uploads := client.Publisher("uploads")
	defer uploads.Stop()
	must(uploads.Publish(ctx, &gcppubsub.Message{Attributes: map[string]string{
		"eventType": uploaded, "bucketId": "photos", "objectId": "cat.jpg", "objectGeneration": "17",
	}}).Get(ctx))

	source := pubsub.Source(client, "uploads", pubsub.SourceOptions{
		Key: func(msg *pubsubpb.PubsubMessage) string {
			a := msg.Attributes
			if a["eventType"] != uploaded {
				return "" // it becomes a dead letter
			}
			return a["bucketId"] + "/" + a["objectId"] + "#" + a["objectGeneration"]
		},
	})
	_ = ack.Once(ctx, source, memory.New(), "resize", func(_ context.Context, _ *memory.Tx, m ack.Message) (struct{}, error) {
		fmt.Println("resizing", m.Key)
		stop()
		return struct{}{}, nil
	}, ack.Options{})
	// Output: resizing photos/cat.jpg#17
}
