package store_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
)

type logged struct {
	store.Wrapper             // every method of a store
	once.Database[*memory.Tx] // InTx, with the Tx of your backend
}

func (l logged) SendMessages(ctx context.Context, req relay.SendMessages) error {
	fmt.Println("messages to send:", len(req.Messages))
	return l.Wrapper.SendMessages(ctx, req)
}

func ExampleWrapper() {
	ctx := context.Background()
	backend := memory.New()

	db := logged{store.Wrap(backend), backend}

	if err := relay.Send(ctx, db, relay.Message{Kind: "greeting"}); err != nil {
		log.Fatal(err)
	}
	answer, err := once.Do(ctx, db, once.Message{Handler: "greet", ID: "1"}, func(context.Context, *memory.Tx) (string, error) {
		return "hello", nil
	})
	fmt.Println(answer, err)
	// Output:
	// messages to send: 1
	// hello <nil>
}
