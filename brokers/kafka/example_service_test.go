package kafka_test

import (
	"context"
	"fmt"
	"log"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/brokers/kafka"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

type orderHandler = func(ctx context.Context, tx *memory.Tx, m ack.Message) (struct{}, error)

func runShipping(ctx context.Context, db *memory.Store, brokers []string, role app.Role, handleOrder orderHandler) error {
	producer, err := kgo.NewClient(kgo.SeedBrokers(brokers...))
	if err != nil {
		return err
	}
	defer producer.Close()
	publisher := kafka.New(producer, kafka.Options{
		Topic: func(relay.Publication) string { return "orders" }, // one topic keeps a key's order
	})

	service := app.New(db, app.Options{Role: role, Publisher: publisher, Keep: 30 * 24 * time.Hour})
	service.Add(func(ctx context.Context) error {
		client, err := kgo.NewClient( // joins the group only where the consumer runs
			kgo.SeedBrokers(brokers...),
			kgo.ConsumerGroup("shipping"),
			kgo.ConsumeTopics("orders"),
			kgo.DisableAutoCommit(),
			kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		)
		if err != nil {
			return err
		}
		defer client.Close()
		source := kafka.Source(client, kafka.SourceOptions{})
		return ack.Once(ctx, source, db, "shipping", handleOrder, ack.Options{AttemptLimit: 20, StoreErrorText: true})
	})
	return service.Run(ctx)
}

// A service publishes two kinds of outbox messages to one topic, and handles them in the order of their key.
func Example_service() {
	cluster := must(kfake.NewCluster(kfake.SeedTopics(4, "orders"))) // in place of your Kafka
	defer cluster.Close()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()

	db := memory.New() // or a database
	err := relay.Send(ctx, db, relay.Message{Kind: "orders.placed", Key: "order-42"}, relay.Message{Kind: "orders.cancelled", Key: "order-42"})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(runShipping(ctx, db, cluster.ListenAddrs(), app.Both, func(_ context.Context, _ *memory.Tx, m ack.Message) (struct{}, error) {
		fmt.Println(m.Kind, m.OrderKey)
		if m.Kind == "orders.cancelled" {
			stop()
		}
		return struct{}{}, nil
	}))
	// Output:
	// orders.placed order-42
	// orders.cancelled order-42
	// <nil>
}

func TestGuidesServiceKeepsTheOrderOfKindsAndStaysOutOfTheGroupOnTheWeb(t *testing.T) {
	t.Parallel()
	const orders = 40
	fake := must(kfake.NewCluster(kfake.SeedTopics(4, "orders")))
	defer fake.Close()
	db := memory.New()
	kinds := []string{"stock.added", "stock.removed"}
	want := map[string][]string{}
	for i := range orders {
		key := strconv.Itoa(i)
		want[key] = []string{kinds[i%2], kinds[(i+1)%2]}
		require.NoError(t, relay.Send(t.Context(), db, relay.Message{Kind: want[key][0], Key: key}, relay.Message{Kind: want[key][1], Key: key}))
	}

	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	handled := make(chan ack.Message, 2*orders)
	for _, role := range []app.Role{app.Web, app.Worker} {
		running.Go(func() {
			assert.NoError(t, runShipping(ctx, db, fake.ListenAddrs(), role, func(_ context.Context, _ *memory.Tx, m ack.Message) (struct{}, error) {
				handled <- m
				return struct{}{}, nil
			}))
		})
	}
	await(t, "all messages", func() bool { return len(handled) == cap(handled) })
	got := map[string][]string{}
	for range cap(handled) {
		m := <-handled
		got[m.OrderKey] = append(got[m.OrderKey], m.Kind)
	}
	assert.Equal(t, want, got)
	admin := kadm.NewClient((&cluster{seeds: fake.ListenAddrs()}).client(t))
	assert.Len(t, must(admin.DescribeGroups(t.Context(), "shipping"))["shipping"].Members, 1)
}
