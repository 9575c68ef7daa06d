package durable_test

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
)

// The second delivery of a message has no events, so a read model counts nothing twice.
func ExampleHost_HandleEvents() {
	ctx := context.Background()
	invoices := durable.NewHost(memory.New(), invoiceMachine, &durable.HostOptions{Create: true})
	for range 2 {
		inbox := durable.Inbox{ID: "msg-1", PublishedNow: true}
		res, events, err := invoices.HandleEvents(ctx, durable.Grant{Owner: "invoice-42"}, inbox, Issued{1999})
		fmt.Printf("%+v, duplicate: %v, error: %v\n", events, res.Duplicate, err)
	}
	// Output:
	// [{Cents:1999}], duplicate: false, error: <nil>
	// [], duplicate: true, error: <nil>
}

// An import can be repeated, also after the stream has grown.
func ExampleHost_Import() {
	ctx := context.Background()
	invoices := durable.NewHost(memory.New(), invoiceMachine, nil)
	fmt.Println(invoices.Import(ctx, "invoice-42", []Event{Issued{1999}}))
	fmt.Println(invoices.Import(ctx, "invoice-42", []Event{Issued{1999}, Paid{999}}))
	fmt.Println(invoices.State(ctx, "invoice-42"))
	// Output:
	// <nil>
	// <nil>
	// 1000 2 <nil>
}

// Each event embeds its time and its author.
func ExampleTypes_metadata() {
	type Meta struct {
		At time.Time
		By string
	}
	type Paid struct {
		Meta
		Cents int
	}
	codec := durable.Types(2, map[string]Event{"paid": Paid{}})
	var event Event = Paid{Meta{At: time.Unix(1e9, 0).UTC(), By: "ann"}, 1999}
	stored, err := codec.Encode(&event)
	fmt.Println(string(stored), err)
	// Output: {"type":"paid","data":{"At":"2001-09-09T01:46:40Z","By":"ann","Cents":1999}} <nil>
}
