package sqs_test

import (
	"context"
	"encoding/json"
	"fmt"
	"log"

	awssqs "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/sqs"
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

// exampleClient returns a client of an SQS in memory with these queues.
func exampleClient(names ...string) *awssqs.Client {
	client := newClient(modelURL, newModel())
	for _, name := range names {
		must(client.CreateQueue(context.Background(), &awssqs.CreateQueueInput{QueueName: &name}))
	}
	return client
}

// A transaction sends a message, a relay publishes it, and a consumer handles it once.
func Example() {
	client := exampleClient("orders") // yours comes from sqs.NewFromConfig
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
	toOrders := func(relay.Publication) string { return "orders" } // a key's order also needs a FIFO queue
	publisher := sqs.New(client, sqs.Options{Queue: toOrders})
	go func() { _ = relay.New(db, publisher, relay.Options{}).Run(ctx) }()

	source := sqs.Source(client, "orders", sqs.SourceOptions{})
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

// SNS can deliver one notification twice. The queue then has two messages, and only the envelope tells that they are the same.
func ExampleSource_sns() {
	client := exampleClient("signups")
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	signups := must(client.GetQueueUrl(ctx, &awssqs.GetQueueUrlInput{QueueName: new("signups")})).QueueUrl
	for _, body := range []string{`{"MessageId":"n-1","Message":"Ada"}`, `{"MessageId":"n-1","Message":"Ada"}`, `{"MessageId":"n-2","Message":"Bob"}`} {
		must(client.SendMessage(ctx, &awssqs.SendMessageInput{QueueUrl: signups, MessageBody: &body}))
	}

	type envelope struct{ MessageID, Message string }
	source := sqs.Source(client, *signups, sqs.SourceOptions{
		Key: func(msg types.Message) string {
			var e envelope
			_ = json.Unmarshal([]byte(*msg.Body), &e) // a message without a key becomes a dead letter
			return e.MessageID
		},
	})
	_ = ack.Once(ctx, source, memory.New(), "welcome", func(_ context.Context, _ *memory.Tx, m ack.Message) (struct{}, error) {
		var e envelope
		err := json.Unmarshal(m.Payload, &e)
		fmt.Println("welcome,", e.Message)
		if e.Message == "Bob" {
			stop()
		}
		return struct{}{}, err
	}, ack.Options{Concurrency: 1})
	// Output:
	// welcome, Ada
	// welcome, Bob
}
