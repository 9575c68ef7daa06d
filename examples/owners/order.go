package main

import (
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/countersign/countersign/durable"
)

// A Command asks an owner to do something, and an Event says what has happened. Both machines of this service use these interfaces.
type (
	Command any
	Event   any
)

// Meta says when something was done, and by whom. Each event embeds it.
type Meta struct {
	At time.Time
	By string
}

// A Request is a command with the metadata for its events. Decide is pure, so it can't read the clock itself.
type Request struct {
	Meta
	Command Command
}

// An Order is the state of an owner.
type Order struct {
	Status   string         // open, placed, paid or cancelled
	Customer string         // from the time that it is placed
	Items    map[string]int // the prices in cents
}

// The commands of an order.
type (
	// AddItem puts an item into an open order, or changes its price.
	AddItem struct {
		Item  string
		Cents int
	}
	// RemoveItem takes an item out of an open order.
	RemoveItem struct{ Item string }
	// Place ends the changes to an order.
	Place struct{ Customer string }
	// Pay pays for a placed order.
	Pay struct{}
	// Cancel ends an order that is not paid.
	Cancel struct{}
)

// The events of an order.
type (
	// ItemAdded follows AddItem.
	ItemAdded struct {
		Meta
		Item  string
		Cents int
	}
	// ItemRemoved follows RemoveItem.
	ItemRemoved struct {
		Meta
		Item string
	}
	// Placed follows Place.
	Placed struct {
		Meta
		Customer string
	}
	// Paid has the items, so that a read model needs no earlier event.
	Paid struct {
		Meta
		Items map[string]int
	}
	// Cancelled follows Cancel.
	Cancelled struct{ Meta }
)

// An OrderPaid is the payload of the outbox message of the kind orderPaid.
type OrderPaid struct {
	Customer string
	Cents    int
}

const orderPaid = "order.paid"

var orderMachine = durable.Machine[Order, Request, Event]{
	IDPrefix: "order-",
	Version:  1,
	Codecs: []durable.Codec{durable.Types(2, map[string]Event{
		"item-added": ItemAdded{}, "item-removed": ItemRemoved{}, "placed": Placed{}, "paid": Paid{}, "cancelled": Cancelled{},
	})},
	Initial: func() Order { return Order{Status: "open", Items: map[string]int{}} },
	Apply:   applyToOrder,
	Decide:  decideOnOrder,
}

func applyToOrder(o Order, event Event) Order {
	switch e := event.(type) {
	case ItemAdded:
		o.Items[e.Item] = e.Cents
	case ItemRemoved:
		delete(o.Items, e.Item)
	case Placed:
		o.Status = "placed"
		o.Customer = e.Customer
	case Paid:
		o.Status = "paid"
	case Cancelled:
		o.Status = "cancelled"
	}
	return o
}

// decideOnOrder returns the empty decision for a command that asks for what is so already.
func decideOnOrder(o Order, r Request) (d durable.Decision[Event], err error) {
	wrongStatus := fmt.Errorf("the order is %s", o.Status)
	switch c := r.Command.(type) {
	case AddItem:
		switch {
		case o.Status != "open":
			return d, wrongStatus
		case c.Item == "" || c.Cents <= 0:
			return d, errors.New("an item needs a name and a price")
		case o.Items[c.Item] != c.Cents:
			d.Events = []Event{ItemAdded{r.Meta, c.Item, c.Cents}}
		}
	case RemoveItem:
		switch {
		case o.Status != "open":
			return d, wrongStatus
		case o.Items[c.Item] > 0:
			d.Events = []Event{ItemRemoved{r.Meta, c.Item}}
		}
	case Place:
		switch {
		case o.Status != "open":
			return d, wrongStatus
		case len(o.Items) == 0 || durable.CheckOwner(accountMachine.IDPrefix+c.Customer) != nil || c.Customer == "":
			return d, errors.New("an order needs an item and a customer")
		}
		d.Events = []Event{Placed{r.Meta, c.Customer}}
	case Pay:
		if o.Status != "placed" {
			return d, wrongStatus
		}
		d.Events = []Event{Paid{r.Meta, maps.Clone(o.Items)}}
		// An effect that moves money needs an ID, because its default id can change after a restore. An order is paid
		// once, so the command's name is enough. If a command can recur, put a number into it, such as a refund's.
		payment := OrderPaid{Customer: o.Customer, Cents: o.total()}
		d.Effects = []durable.EffectRequest{{ID: "pay", Kind: orderPaid, Payload: payment}}
	case Cancel:
		switch {
		case o.Status == "paid":
			return d, wrongStatus
		case o.Status != "cancelled":
			d.Events = []Event{Cancelled{r.Meta}}
		}
	default:
		return d, unknownCommand(r.Command)
	}
	return d, nil
}

func (o Order) total() (cents int) {
	for _, price := range o.Items {
		cents += price
	}
	return cents
}

// unknownCommand asks for another delivery, because during a deployment a newer process may know the command.
func unknownCommand(command Command) error {
	return durable.NotYet(fmt.Errorf("unknown command %T", command))
}
