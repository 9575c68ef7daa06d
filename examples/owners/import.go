package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store/sqlite"
)

// An oldEvent is an event as the old shop has exported it.
type oldEvent struct {
	Meta
	Type     string
	Item     string
	Cents    int
	Customer string
	Items    map[string]int
}

func (e oldEvent) convert() (Event, error) {
	switch e.Type {
	case "added":
		return ItemAdded{e.Meta, e.Item, e.Cents}, nil
	case "removed":
		return ItemRemoved{e.Meta, e.Item}, nil
	case "placed":
		return Placed{e.Meta, e.Customer}, nil
	case "paid":
		return Paid{e.Meta, e.Items}, nil
	case "cancelled":
		return Cancelled{e.Meta}, nil
	}
	return nil, fmt.Errorf("unknown event type %q", e.Type)
}

// importOrders imports a file with the events of each order. It can run again, for example after a crash. An import has
// no effects, so the old payments earn no points.
func importOrders(ctx context.Context, db *sqlite.Store, file string) error {
	data, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	var streams map[string][]oldEvent
	if err := json.Unmarshal(data, &streams); err != nil {
		return fmt.Errorf("%s: %w", file, err)
	}
	for id, stream := range streams {
		err := importOrder(ctx, db, orderMachine.IDPrefix+id, stream)
		if _, isClosed := errors.AsType[*durable.ClosedError](err); isClosed {
			log.Printf("order %s is not imported, because it was closed or erased", id)
		} else if err != nil {
			return fmt.Errorf("import order %s: %w", id, err)
		}
	}
	return nil
}

// importOrder commits an order's events together with its inline row. The projection finds the events by itself.
func importOrder(ctx context.Context, db *sqlite.Store, owner string, stream []oldEvent) (err error) {
	events := make([]Event, len(stream))
	for i, old := range stream {
		if events[i], err = old.convert(); err != nil {
			return err
		}
	}
	return db.InTx(ctx, func(ctx context.Context, tx *sqlite.Tx) error {
		orders := durable.NewHost(tx, orderMachine, nil)
		_, stored, err := orders.State(ctx, owner) // so many events have reached the row before
		if _, isNew := errors.AsType[*durable.UnknownOwnerError](err); err != nil && !isNew {
			return err
		}
		if err := orders.Import(ctx, owner, events); err != nil {
			return err
		}
		return updatePlacedOrders(ctx, tx, owner, events[min(stored, uint64(len(events))):])
	})
}
