package audit_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/store/memory"
)

// The store records what operators do in the console and with the command. You can add acts of your own.
func Example() {
	ctx := context.Background()
	db := memory.New() // or sqlite.Open, postgres.Open, mongo.Open

	order := countersign.NewSubject(countersign.OwnerSubject, "order-42")
	err := db.RecordAct(ctx, audit.Act{Operator: "ann", Action: "refund", Subject: order, Reason: "ticket 17"})
	if err != nil {
		log.Fatal(err)
	}

	page, err := db.ListActs(ctx, audit.ListActs{Newest: true})
	if err != nil {
		log.Fatal(err)
	}
	for _, act := range page.Acts {
		fmt.Println(act.Operator, act.Action, act.Subject, act.Reason)
	}
	// Output: ann refund owner/order-42 ticket 17
}
