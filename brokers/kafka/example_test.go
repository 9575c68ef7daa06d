package kafka_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

// must ends the example if there is an error.
func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

// A relay publishes the messages of a transaction, and a consumer handles each once, in the order of their key.
func Example() {
	cluster := must(kfake.NewCluster(kfake.SeedTopics(4, "orders"))) // in place of your Kafka
	defer cluster.Close()
	brokers := cluster.ListenAddrs()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	producer := must(kgo.NewClient(kgo.SeedBrokers(brokers...)))
	defer producer.Close()
	publisher := kafka.New(producer, kafka.Options{Topic: func(relay.Publication) string { return "orders" }})

	client := must(kgo.NewClient( // it joins the group at once, so make it only where the consumer runs
		kgo.SeedBrokers(brokers...),
		kgo.ConsumerGroup("billing"),
		kgo.ConsumeTopics("orders"),
		kgo.DisableAutoCommit(),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
	))
	defer client.Close()
	source := kafka.Source(client, kafka.SourceOptions{})

	db := memory.New() // or a database: then tx has your own rows, too
	err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
		return relay.Send(ctx, tx,
			relay.Message{Kind: "orders.placed", Key: "order-42", Payload: []byte("placed")},
			relay.Message{Kind: "orders.paid", Key: "order-42", Payload: []byte("paid")})
	})
	if err != nil {
		log.Fatal(err)
	}
	go func() { _ = relay.New(db, publisher, relay.Options{}).Run(ctx) }()

	err = ack.Once(ctx, source, db, "bill", func(_ context.Context, _ *memory.Tx, m ack.Message) (struct{}, error) {
		fmt.Println(string(m.Payload))
		if string(m.Payload) == "paid" {
			stop()
		}
		return struct{}{}, nil
	}, ack.Options{})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	// Output:
	// placed
	// paid
}

// A handler of a compacted topic needs the key of each record, and must tell a tombstone from an empty value.
func ExampleSourceOptions_tombstones() {
	cluster := must(kfake.NewCluster(kfake.SeedTopics(1, "prices"))) // in place of your Kafka
	defer cluster.Close()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	client := must(kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.ConsumerGroup("shop"), kgo.ConsumeTopics("prices"),
		kgo.DisableAutoCommit(), kgo.FetchIsolationLevel(kgo.ReadCommitted())))
	defer client.Close()
	must(client.ProduceSync(ctx, &kgo.Record{Topic: "prices", Key: []byte("book")}).First())

	type Change struct{ Key, Value []byte } // JSON keeps nil and empty apart
	source := kafka.Source(client, kafka.SourceOptions{
		Payload: func(r *kgo.Record) []byte { return must(json.Marshal(Change{r.Key, r.Value})) },
	})
	err := ack.Once(ctx, source, memory.New(), "prices", func(_ context.Context, _ *memory.Tx, m ack.Message) (struct{}, error) {
		defer stop()
		var change Change
		if err := json.Unmarshal(m.Payload, &change); err != nil {
			return struct{}{}, err
		}
		fmt.Printf("%s, deleted: %t\n", change.Key, change.Value == nil)
		return struct{}{}, nil
	}, ack.Options{})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	// Output: book, deleted: true
}
