package ops_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
)

func ExampleDecideErasure() {
	ctx := context.Background()
	db := memory.New()
	// No handler sends this message, so it has no cause.
	if err := relay.Send(ctx, db, relay.Message{Kind: "mail", Payload: []byte("Dear Bea, customer-7 is the name of your new printer.")}); err != nil {
		log.Fatal(err)
	}
	erase := func() ops.ErasureOutcome {
		plan, err := ops.PlanErasure(ctx, db, ops.ErasureQuery{ID: "customer-7", Scan: true})
		if err != nil {
			log.Fatal(err)
		}
		outcome, err := ops.EraseAll(ctx, db, ops.Decision{Operator: "ann", Reason: "request 17"}, plan, nil)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println("complete:", outcome.IsComplete)
		return outcome
	}

	remains := erase().Remains
	for _, record := range remains.LeftAlone {
		if !record.MayHaveData {
			continue
		}
		fmt.Println(record.Why)
		keep := ops.Decision{Action: ops.Keep, Operator: "ann", Reason: "it is about a printer"}
		if err := ops.DecideErasure(ctx, db, keep, remains.ErasureQuery, record.Subject); err != nil {
			log.Fatal(err)
		}
	}
	erase()
	// Output:
	// complete: false
	// No stored cause says whose it is, and its payload has the id.
	// complete: true
}

func ExampleEraseTenant() {
	ctx := context.Background()
	db := memory.New()
	tenant := countersign.Namespace{EventStore: "shop", Name: "acme"}
	webhook := occurrence.Define[string]("webhook", occurrence.JobOptions{})
	if _, err := webhook.Record(ctx, db, "sold", &occurrence.RecordOptions{Scope: tenant.Scope()}); err != nil {
		log.Fatal(err)
	}

	// While a handler or a relay still works for the tenant, the erasure is not complete. Then call it again later.
	erasure, err := ops.EraseTenant(ctx, db, ops.Decision{Operator: "ann", Reason: "the account was deleted"}, tenant, nil)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("cancelled:", erasure.Found.UnfinishedJobs)
	fmt.Println("complete:", erasure.IsComplete)
	// Output:
	// cancelled: 1
	// complete: true
}
