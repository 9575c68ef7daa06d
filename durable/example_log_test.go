package durable_test

import (
	"context"
	"fmt"
	"log"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/memory"
)

// copyToLog appends an owner's new events to the event log. Call it with log.In(tx) and the events of HandleEvents.
// Register the event type "owner-changed" with the schema true, in a generation for each Version of the machine.
// Readers get an event back with the codec's Decode.
func copyToLog[S, C, E any](ctx context.Context, log *eventlog.Client, m durable.Machine[S, C, E], owner string, events []E) error {
	for _, event := range events {
		content, err := m.Codecs[0].Encode(&event)
		if err != nil {
			return err
		}
		copied := eventlog.Event{Type: "owner-changed", Generation: m.Version, Source: owner, Content: content}
		if _, err := log.Append(ctx, copied); err != nil {
			return err
		}
	}
	return nil
}

// Copies in the event log give the events of all owners one order. Each copy commits together with its command.
func Example_copyToLog() {
	ctx := context.Background()
	db := memory.New()
	types := []eventlog.EventType{{ID: "owner-changed", Schema: []byte("true")}}
	if _, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: types}); err != nil {
		log.Fatal(err)
	}
	changes := eventlog.NewClient(db, eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "europe"}))

	for _, owner := range []string{"invoice-2", "invoice-1"} {
		err := db.InTx(ctx, func(ctx context.Context, tx *memory.Tx) error {
			invoices := durable.NewHost(tx, invoiceMachine, &durable.HostOptions{Create: true})
			inbox := durable.Inbox{ID: "issue", PublishedNow: true}
			_, events, err := invoices.HandleEvents(ctx, durable.Grant{Owner: owner}, inbox, Issued{1999})
			if err != nil {
				return err
			}
			return copyToLog(ctx, changes.In(tx), invoiceMachine, owner, events)
		})
		if err != nil {
			log.Fatal(err)
		}
	}
	for e, err := range changes.Events(ctx, 0, eventlog.Filter{}) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Println(e.Source, string(e.Content))
	}
	// Output:
	// invoice-2 {"type":"issued","data":{"Cents":1999}}
	// invoice-1 {"type":"issued","data":{"Cents":1999}}
}
