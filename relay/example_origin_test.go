package relay_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

// A message is stored with the handler's message as its cause. This handler is no job, so it names the tenant itself.
func ExampleOrigin() {
	ctx := context.Background()
	db := memory.New()
	_, err := once.Do(ctx, db, once.Message{Handler: "place-order", ID: "msg-1"}, func(ctx context.Context, tx *memory.Tx) (string, error) {
		return "placed", relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: "order-42", Tenant: "acme"})
	})
	if err != nil {
		log.Fatal(err)
	}
	sent, err := db.ListEffects(ctx, relay.ListEffects{Owner: relay.OwnerOfKey("order-42")})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(sent[0].Origin.Cause, sent[0].Origin.Tenant)
	// Output: message/place-order/msg-1 acme
}
