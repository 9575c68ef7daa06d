package durable_test

import (
	"context"
	"errors"
	"fmt"
	"log"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/memory"
)

// The events of an invoice.
type (
	Event  any
	Issued struct{ Cents int }
	Paid   struct{ Cents int }
)

// invoiceMachine has what is still owed as its state. Its command is the event that is asked for.
var invoiceMachine = durable.Machine[int, Event, Event]{
	IDPrefix: "invoice-",
	Version:  1,
	Codecs:   []durable.Codec{durable.Types(2, map[string]Event{"issued": Issued{}, "paid": Paid{}})},
	Apply: func(owed int, event Event) int {
		switch e := event.(type) {
		case Issued:
			return owed + e.Cents
		case Paid:
			return owed - e.Cents
		}
		return owed
	},
	Decide: func(owed int, command Event) (d durable.Decision[Event], err error) {
		if _, pays := command.(Paid); !pays || owed > 0 {
			d.Events = []Event{command}
		}
		return d, nil
	},
}

// An owner has events of several types. State and History read it.
func ExampleTypes() {
	ctx := context.Background()
	db := memory.New()
	invoices := durable.NewHost(db, invoiceMachine, &durable.HostOptions{Create: true})
	for i, command := range []Event{Issued{1999}, Paid{1999}, Paid{1999}} {
		_, err := invoices.Handle(ctx, durable.Grant{Owner: "invoice-42"}, durable.Inbox{ID: fmt.Sprint("msg-", i), PublishedNow: true}, command)
		if errors.Is(err, durable.ErrUnchanged) {
			fmt.Println("nothing is owed")
		} else if err != nil {
			log.Fatal(err)
		}
	}

	owed, position, err := invoices.State(ctx, "invoice-42")
	fmt.Println(owed, "cents at position", position, err)

	for record, err := range durable.History(ctx, db, "invoice-42", 0) {
		if err != nil {
			log.Fatal(err)
		}
		event, err := invoiceMachine.Decode("invoice-42", record)
		fmt.Printf("%s is a %T, %v\n", record.Payload.Bytes, event, err)
	}
	// Output:
	// nothing is owed
	// 0 cents at position 2 <nil>
	// {"type":"issued","data":{"Cents":1999}} is a durable_test.Issued, <nil>
	// {"type":"paid","data":{"Cents":1999}} is a durable_test.Paid, <nil>
}

// One type of event gets another form. The old type stays in the map, and an upcast converts it.
func ExampleTypes_upcast() {
	type PaidV2 struct {
		Amount   int
		Currency string
	}
	machine := invoiceMachine
	machine.Version = 2
	machine.Codecs = []durable.Codec{durable.Types(2, map[string]Event{"issued": Issued{}, "paid": Paid{}, "paid-2": PaidV2{}})}
	machine.Upcast = durable.Upcast[Event]{1: durable.From(func(event Event) Event {
		if old, ok := event.(Paid); ok {
			return PaidV2{Amount: old.Cents, Currency: "EUR"}
		}
		return event
	})}

	stored := durable.Payload{SchemaVersion: 1, CodecVersion: 2, Bytes: []byte(`{"type":"paid","data":{"Cents":1999}}`)}
	event, err := machine.Decode("invoice-42", durable.Record{Position: 2, Payload: stored})
	fmt.Printf("%+v %v\n", event, err)
	// Output: {Amount:1999 Currency:EUR} <nil>
}
