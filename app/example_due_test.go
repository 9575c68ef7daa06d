package app_test

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
)

var orderLog = eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "orders"})

// runWithObserver is one call of a scheduled program that has an observer.
//
// A projection works in the same way, but give its CatchUp at least 40 seconds. It waits 30 seconds for an owner's
// handler before it goes on, so with less time, one owner that hangs can hold up the others in every call.
func runWithObserver(ctx context.Context, db store.Backend, service *app.Service, sendMail eventlog.Handler) error {
	// Keep DeliveryTimeout below the time that CatchUp gets. Otherwise an event that hangs never counts as failed, and
	// each call repeats the events around it.
	options := eventlog.ObserverOptions{Name: "mails", Sequence: orderLog, DeliveryTimeout: 5 * time.Second}
	observer, err := eventlog.NewObserver(db, sendMail, options)
	if err != nil {
		return err
	}
	catchingUp, cancel := context.WithTimeout(ctx, 20*time.Second) // the rest of the call is for RunDue
	defer cancel()
	err = observer.CatchUp(catchingUp)
	if _, isHeld := errors.AsType[*eventlog.ObserverHeldError](err); isHeld || catchingUp.Err() != nil {
		err = nil // an overlapping call does the work, or the next call goes on with it
	}
	return errors.Join(err, service.RunDue(ctx))
}

// RunDue runs no observer or projection, so let each call give them a part of its time first.
func ExampleService_RunDue_observer() {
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

	service := app.New(db, app.Options{Keep: 30 * 24 * time.Hour})
	fmt.Println(runWithObserver(ctx, db, service, func(_ context.Context, d eventlog.Delivery) error {
		fmt.Println("mail for", d.Source)
		return nil
	}))
	// Output:
	// mail for order-42
	// <nil>
}
