package ack_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"log/slog"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
)

// A decodingSource lets operators replay the dead letters of a source whose deliveries have no envelope of their own. The sources
// under brokers have this method already.
type decodingSource struct{ ack.Source }

func (decodingSource) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	return ack.Message{Subject: e.Subject, OrderKey: string(e.RoutingKey), Headers: e.Headers, Payload: e.Body}, nil
}

// A bug makes an order a dead letter. After the fix, an operator has it handled without the broker.
func ExampleReplaySource() {
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	db := memory.New()
	options := ack.Options{AttemptLimit: 1, Logger: slog.New(slog.DiscardHandler)}

	broken := func(context.Context, *memory.Tx, ack.Message) (struct{}, error) {
		return struct{}{}, errors.New("no such column")
	}
	source := newBroker(ack.Message{ID: "1", Key: "order-42", Kind: "orders.placed", Payload: []byte("book")})
	if err := ack.Once(ctx, decodingSource{source}, db, "billing", broken, options); !errors.Is(err, countersign.ErrClosed) {
		log.Fatal(err)
	}

	letter := countersign.NewSubject(countersign.DeliverySubject, "billing:order-42")
	replay := ops.Decision{Action: ops.Replay, Subject: letter, Operator: "ann", Reason: "the column is there now"}
	item, err := ops.Do(ctx, db, replay)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(item.State)

	fixed := func(_ context.Context, _ *memory.Tx, m ack.Message) (struct{}, error) {
		fmt.Printf("%s %s: %s\n", m.Kind, m.Key, m.Payload)
		stop() // a service would go on
		return struct{}{}, nil
	}
	if err := ack.Once(ctx, decodingSource{make(handFedSource)}, db, "billing", fixed, options); !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}

	_, err = ops.Do(context.Background(), db, replay)
	if refusal, ok := errors.AsType[*ops.ReplayError](err); ok {
		fmt.Println("a second replay is refused:", refusal.Why)
	}
	// Output:
	// replaying
	// orders.placed order-42: book
	// a second replay is refused: handled
}
