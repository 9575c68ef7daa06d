package proof_test

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/store/memory"
)

// Compare an observed projection with one that is rebuilt from the history. The report
// repairs nothing. To request a repair, commit the effect that RepairIntent returns.
func ExampleReconcile() {
	history := []proof.Step{
		{Position: 1, Fact: &proof.Fact{Type: proof.Create, EntityID: "shelf-1", Value: "12 cups"}},
		{Position: 2, Fact: &proof.Fact{Type: proof.Amend, EntityID: "shelf-1", Value: "11 cups"}},
		{Position: 3, Fact: &proof.Fact{Type: proof.Create, EntityID: "shelf-2", Value: "3 jugs"}},
	}
	observed := proof.Checkpoint{Through: 2, ProjectionVersion: 2, Entries: []proof.Entry{{EntityID: "shelf-1", Value: "12 cups"}}}
	report, err := proof.Reconcile("store-7", proof.Checkpoint{}, history, observed)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(report.Health, "by", report.Lag)
	fmt.Println("where it stands it", report.AtOwnThrough)
	fmt.Println(proof.RepairIntent(report, durable.Payload{SchemaVersion: 1, CodecVersion: 1}).ID)
	// Output:
	// lagging by 1
	// where it stands it differs
	// reconcile/store-7/3
}

// ReconcileOwner reads the owner's history in pages and writes nothing.
func ExampleReconcileOwner() {
	ctx := context.Background()
	db := memory.New()
	defer db.Close()
	_, err := db.CreateOwner(ctx, durable.CreateOwner{Owner: "store-7", Mode: durable.EventHistory})
	if err != nil {
		fmt.Println(err)
		return
	}
	_, err = db.CommitOwner(ctx, durable.Commit{
		Owner: "store-7", Inbox: durable.Inbox{ID: "delivery-1", Fingerprint: durable.FingerprintPayload(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("restock")})},
		State: durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("shelf-1: 12 cups")}),
	})
	if err != nil {
		fmt.Println(err)
		return
	}
	facts := func(r durable.Record) (*proof.Fact, error) {
		shelf, goods, ok := strings.Cut(string(r.Payload.Bytes), ": ")
		if !ok {
			return nil, errors.New("not a delivery")
		}
		return &proof.Fact{Type: proof.Create, EntityID: shelf, Value: goods}, nil
	}
	observed := func(context.Context) (proof.Checkpoint, error) { // from a read model, say
		return proof.Checkpoint{Through: 1, ProjectionVersion: 1, Entries: []proof.Entry{{EntityID: "shelf-1", Value: "12 cups"}}}, nil
	}
	report, err := proof.ReconcileOwner(ctx, db, "store-7", facts, observed)
	if err != nil {
		fmt.Println(err)
		return
	}
	fmt.Println(report.Health, "at", report.Frontier)
	// Output:
	// healthy at 1
}
