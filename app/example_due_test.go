package app_test

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store/memory"
)

var orderLog = eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "orders"})

// RunDue catches up the observers and projections that the service follows.
func ExampleService_Follow() {
	ctx, cancel := context.WithTimeout(context.Background(), 55*time.Second)
	defer cancel()
	db := memory.New()
	types := []eventlog.EventType{{ID: "order-placed", Schema: []byte("true")}}
	_, err := db.RegisterEventTypes(ctx, eventlog.RegisterEventTypes{EventStore: "shop", Types: types})
	if err == nil {
		placed := eventlog.Event{Type: "order-placed", Source: "order-42", Content: []byte("{}")}
		_, err = eventlog.NewClient(db, orderLog).Append(ctx, placed)
	}
	if err != nil {
		fmt.Println(err)
		return
	}

	sendMail := func(_ context.Context, d eventlog.Delivery) error {
		fmt.Println("mail for", d.Source)
		return nil
	}
	mails, err := eventlog.NewObserver(db, sendMail, eventlog.ObserverOptions{Name: "mails", Sequence: orderLog})
	if err != nil {
		fmt.Println(err)
		return
	}
	service := app.New(db, app.Options{Keep: 30 * 24 * time.Hour})
	service.Follow(mails)
	fmt.Println(service.RunDue(ctx))
	// Output:
	// mail for order-42
	// <nil>
}
