// Command redelivery is built with the current code and with an earlier release. It takes one delivery
// of a consumer, and prints what it tells the broker and how many rows its handler has committed so
// far. It gives the message back in any case, as if the answer were lost.
//
// The arguments are the server's URL, a SQLite file, and "once" or "gate".
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

type lossy struct {
	ack.Source
	ack.Delivery
}

func (l *lossy) Receive(ctx context.Context) (_ ack.Delivery, err error) {
	if l.Delivery != nil {
		return nil, countersign.ErrClosed
	}
	l.Delivery, err = l.Source.Receive(ctx)
	return l, err
}

func (l *lossy) Ack(ctx context.Context) (bool, error) {
	fmt.Print("ack ")
	return false, errors.Join(errors.New("lost"), l.Nack(ctx, "", 0))
}

func (l *lossy) Reject(ctx context.Context, _ string) error {
	fmt.Print("reject ")
	return l.Nack(ctx, "", 0)
}

func insert(ctx context.Context, tx *sqlite.Tx, m ack.Message) (ack.Evidence, error) {
	_, err := tx.SQL.ExecContext(ctx, "INSERT INTO orders VALUES (?)", m.Key)
	return ack.Evidence{ID: m.Key}, err
}

func consume(ctx context.Context, kind string, source ack.Source, db *sqlite.Store) error {
	if kind == "once" {
		return ack.Once(ctx, source, db, "place", insert, ack.Options{})
	}
	gate := must(ack.NewGate(db, ack.Contract{
		Version: 1, OperationScope: "place", RequiredEffect: "one row", Effect: ack.LocalAtomic, EvidenceSource: "orders", Confirms: true,
		Retry: ack.RetryPolicy{AttemptLimit: 3}, Retention: ack.Retention{Redelivery: time.Hour},
	}, ack.Options{}))
	return gate.Run(ctx, source, ack.Atomic(db, func(ctx context.Context, tx *sqlite.Tx, a *ack.Attempt) (ack.Evidence, error) {
		return insert(ctx, tx, a.Message)
	}))
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}

func main() {
	ctx := context.Background()
	nc := must(nats.Connect(os.Args[1], nats.Timeout(time.Minute)))
	consumer := must(must(jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))).Consumer(ctx, "orders", "place"))
	db := must(sqlite.Open(ctx, os.Args[2], nil))
	must(db.DB().ExecContext(ctx, "CREATE TABLE IF NOT EXISTS orders (key TEXT)"))
	source := &lossy{Source: natsjetstream.Source(consumer, natsjetstream.SourceOptions{})}
	if err := consume(ctx, os.Args[3], source, db); !errors.Is(err, countersign.ErrClosed) {
		log.Fatal(err)
	}
	var rows int
	if err := errors.Join(db.DB().QueryRowContext(ctx, "SELECT count(*) FROM orders").Scan(&rows), nc.FlushTimeout(time.Minute)); err != nil {
		log.Fatal(err)
	}
	fmt.Print(rows)
}
