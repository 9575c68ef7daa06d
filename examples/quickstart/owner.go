package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/store"
)

// service handles one delivery a line and answers each with one line. It answers
// only what is durable.
func service(ctx context.Context, p place, in io.Reader, out io.Writer) error {
	db, err := open(ctx, p)
	if err != nil {
		return err
	}
	shop := durable.NewHost(db, shopMachine, nil)
	auth, err := shop.Acquire(ctx, "shop") // advances the fence: a predecessor that still lives can't write any more
	var busy *store.BusyError
	for errors.As(err, &busy) { // the transaction of a predecessor is still open
		auth, err = shop.Acquire(ctx, "shop")
	}
	if err != nil {
		return err
	}
	lines := bufio.NewScanner(in)
	for lines.Scan() {
		verdict, err := handle(ctx, shop, auth, lines.Bytes())
		if err != nil {
			return err
		}
		fmt.Fprintln(out, verdict)
	}
	return errors.Join(lines.Err(), db.Close())
}

// handle takes one delivery to the owner. Its verdict acknowledges the delivery:
// it is committed, or no redelivery could change what came of it.
func handle(ctx context.Context, shop *durable.Host[orders, delivery, delivery], auth durable.Grant, line []byte) (string, error) {
	var d delivery
	if err := json.Unmarshal(line, &d); err != nil {
		return "refused", nil // poison: nobody will ever be able to read it
	}
	body := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: line}
	res, err := shop.Handle(ctx, auth, durable.Inbox{ID: d.ID, Fingerprint: durable.FingerprintPayload(body), PublishedNow: true}, d)
	var conflict *durable.IdentityConflictError
	var refusal *durable.RefusalError
	switch {
	case errors.As(err, &conflict):
		return "conflict", nil // the id is known with other content: the first one stands
	case errors.As(err, &refusal):
		return "refused", nil // by the machine below
	case err != nil:
		return "", err
	case !res.AckSafe():
		return "", errors.New("not durable")
	case res.Duplicate:
		return "duplicate", nil
	}
	return "committed", nil
}

// A delivery is a message about an order: place it, pay it, ship it.
type delivery struct {
	ID    string `json:"id"`
	Order string `json:"order"`
	Do    string `json:"do"`
	Item  string `json:"item,omitempty"`
	Cents int    `json:"cents,omitempty"`
}

// orders is the state: how far each order is.
type orders map[string]string

// shopMachine decides what a delivery leads to, and applies that. Both are pure
// functions, which know nothing of where events are stored. What happened to an
// order is described by the delivery itself, so that is the event.
var shopMachine = durable.Machine[orders, delivery, delivery]{
	IDPrefix: "shop",
	Version:  1,
	Initial:  func() orders { return orders{} },
	Apply: func(o orders, event delivery) orders {
		o[event.Order] = event.Do
		return o
	},
	Decide: func(o orders, d delivery) (durable.Decision[delivery], error) {
		after, known := map[string]string{"place": "", "pay": "place", "ship": "pay"}[d.Do]
		if !known || o[d.Order] != after {
			return durable.Decision[delivery]{}, fmt.Errorf("can't %q an order after %q", d.Do, o[d.Order])
		}
		return durable.Decision[delivery]{
			Events:  []delivery{d},
			Effects: []durable.EffectRequest{{ID: d.Do + "/" + d.Order, Payload: d}}, // published after the commit
		}, nil
	},
}
