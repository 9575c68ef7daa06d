package relay_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

// A message is published if and only if its transaction commits. Here the publisher prints it.
func ExampleSend() {
	ctx, stop := context.WithCancel(context.Background())
	db := memory.New() // or sqlite.Open, postgres.Open, mongo.Open
	body := []byte(`{"total":2400}`)
	publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		fmt.Printf("%s with key %s: %s\n", p.Effect.Kind, p.Key(), p.Effect.Payload.Bytes)
		stop() // the example ends here; a service runs until it is stopped
		return nil
	})
	err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		// … your own rows …
		return relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: "order-42", Payload: body})
	})
	if err != nil {
		log.Fatal(err)
	}
	// in a process of its own, or in the same one; run as many as you like
	err = relay.New(db, publisher, relay.Options{}).Run(ctx)
	fmt.Println(err)
	// Output:
	// orders.placed with key order-42: {"total":2400}
	// context canceled
}

// A relay publishes what owners have committed. Here the publisher prints it.
func Example() {
	ctx, stop := context.WithCancel(context.Background())
	db := memory.New() // or sqlite.Open, postgres.Open, mongo.Open
	text := func(s string) durable.Payload {
		return durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(s)}
	}
	_, err := db.CommitOwner(ctx, durable.Commit{
		Owner: "order-42", Create: true, Inbox: durable.Inbox{ID: "message-1", Fingerprint: durable.FingerprintPayload(text("place order 42"))}, State: durable.Append(text("placed")),
		Effects: []durable.Intent{{ID: "confirm", Kind: "mail", Payload: text("thank you")}, {ID: "invoice", Kind: "mail", Payload: text("24.00")}},
	})
	if err != nil {
		log.Fatal(err)
	}
	publisher := relay.PublisherFunc(func(_ context.Context, p relay.Publication) error {
		fmt.Printf("%s of %s: %s\n", p.Effect.ID, p.Owner, p.Effect.Payload.Bytes)
		if p.Effect.ID == "invoice" {
			stop() // the example ends here; a service runs until it is stopped
		}
		return nil
	})
	err = relay.New(db, publisher, relay.Options{}).Run(ctx)
	fmt.Println(errors.Is(err, context.Canceled))
	// Output:
	// confirm of order-42: thank you
	// invoice of order-42: 24.00
	// true
}

// An effect can become a job of the work queue, in one transaction with its receipt.
func ExampleNewTx() {
	db := memory.New()
	r := relay.NewTx(db, func(ctx context.Context, tx *memory.Tx, p relay.Publication) error {
		return tx.Record(ctx, "send-mail", p.ID, json.RawMessage(p.Effect.Payload.Bytes)) // the payload is JSON
	}, relay.Options{Kinds: []string{"mail"}})
	ctx, stop := context.WithCancel(context.Background())
	stop() // a service runs until it is stopped
	fmt.Println(r.Run(ctx))
	// Output: context canceled
}
