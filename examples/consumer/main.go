// Command consumer places orders that come from NATS JetStream. Each order is committed to SQLite together with the evidence
// for the gate, which then acknowledges the message. A relay announces the order on JetStream.
//
// Start it with the address of a NATS server and the name of a database file. You can kill it at any time.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// lease is how long others wait for a consumer that was killed.
const lease = 2 * time.Second

var contract = ack.Contract{
	Version:        1,
	OperationScope: "shop/orders",
	RequiredEffect: "the order is placed once",
	Effect:         ack.LocalAtomic,
	EvidenceSource: "the owner of the order in this database",
	Confirms:       true,
	Lease:          ack.LeasePolicy{Length: lease},
	Retry:          ack.RetryPolicy{AttemptLimit: 20},
	Retention:      ack.Retention{Redelivery: 7 * 24 * time.Hour, Evidence: 30 * 24 * time.Hour},
}

// place commits an order, and the effect that announces it.
func place(ctx context.Context, tx *sqlite.Tx, a *ack.Attempt) (ack.Evidence, error) {
	order := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: a.Payload}
	committed, err := tx.CommitOwner(ctx, durable.Commit{
		Owner: a.Key, Create: true, Inbox: durable.Inbox{ID: a.Key, Fingerprint: durable.FingerprintPayload(order), PublishedAt: a.PublishedAt},
		State: durable.Append(order), Effects: []durable.Intent{{ID: "announce", Kind: "orders.placed", Payload: order}},
	})
	return ack.Evidence{ID: fmt.Sprintf("%s@%d", a.Key, committed.Through)}, err
}

func run(ctx context.Context, address, file string) error {
	db, err := sqlite.Open(ctx, file, nil)
	if err != nil {
		return err
	}
	nc, err := nats.Connect(address, nats.MaxReconnects(-1))
	if err != nil {
		return err
	}
	js, err := jetstream.New(nc)
	if err != nil {
		return err
	}
	consumer, err := js.CreateOrUpdateConsumer(ctx, "orders", jetstream.ConsumerConfig{Durable: "place", FilterSubject: "orders.new", AckPolicy: jetstream.AckExplicitPolicy, AckWait: lease})
	if err != nil {
		return err
	}
	gate, err := ack.NewGate(db, contract, ack.Options{StoreErrorText: true})
	if err != nil {
		return err
	}
	go func() {
		_ = relay.New(db, natsjetstream.New(js, natsjetstream.Options{}), relay.Options{Lease: time.Second}).Run(ctx)
	}()
	return gate.Run(ctx, natsjetstream.Source(consumer, natsjetstream.SourceOptions{}), ack.Atomic(db, place))
}

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: consumer nats://address file")
	}
	log.Fatal(run(context.Background(), os.Args[1], os.Args[2]))
}
