package trigger_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
)

// The store refuses a job whose payload does not match the schema of its kind.
func Example() {
	ctx := context.Background()
	db := memory.New() // or sqlite.Open, postgres.Open, mongo.Open

	_, err := db.RegisterTriggers(ctx, trigger.RegisterTriggers{
		EventStore: countersign.DefaultScope().EventStore,
		Triggers:   []trigger.Trigger{{ID: "send-invoice", Schema: []byte(`{"required":["order"]}`)}},
	})
	if err != nil {
		log.Fatal(err)
	}

	type invoice struct {
		Order string `json:"order,omitempty"`
	}
	sendInvoice := occurrence.Define[invoice]("send-invoice", occurrence.JobOptions{})
	for _, payload := range []invoice{{Order: "order-42"}, {}} {
		_, err := sendInvoice.Record(ctx, db, payload, nil)
		fmt.Println("refused:", errors.Is(err, countersign.ErrRefused))
	}
	// Output:
	// refused: false
	// refused: true
}
