package projection_test

import (
	"context"
	"fmt"
	"log"
	"strings"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/durable/proof"
	"github.com/countersign/countersign/projection"
	"github.com/countersign/countersign/store/memory"
)

// stock returns the fact of an event such as "cups: 12".
func stock(_ string, r durable.Record) (*proof.Fact, error) {
	item, count, _ := strings.Cut(string(r.Payload.Bytes), ": ")
	return &proof.Fact{Type: proof.Create, EntityID: item, Value: count}, nil
}

func Example() {
	ctx := context.Background()
	db := memory.New() // or sqlite.Open, postgres.Open, mongo.Open
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("cups: 12")}
	done, err := db.CommitOwner(ctx, durable.Commit{Owner: "shelf-1", Create: true, Inbox: durable.Inbox{ID: "delivery-1", Fingerprint: durable.FingerprintPayload(payload)}, State: durable.Append(payload)})
	if err != nil {
		log.Fatal(err)
	}
	p := projection.New(db, "stock", stock, projection.Options{IDPrefix: "shelf-"})
	if err := p.CatchUp(ctx); err != nil { // a service calls Run instead
		log.Fatal(err)
	}
	if err := projection.Wait(ctx, db, "stock", "shelf-1", done.Through); err != nil { // read your own write
		log.Fatal(err)
	}
	shelf, err := projection.Read(ctx, db, "stock", "shelf-1")
	fmt.Println(shelf.Entries, err)
	report, err := projection.Reconcile(ctx, db, "stock", stock, "shelf-1")
	fmt.Println(report.Health, err)
	// Output:
	// [{cups 12}] <nil>
	// healthy <nil>
}
