package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
)

// These stand for other systems. They are for one goroutine at a time.

const expiredCard = "expired"

var errNoAnswer = errors.New("no answer")

// A Payment is a charge, or with a negative amount a refund.
type Payment struct {
	ID    string
	Order string
	Card  string
	Cents int
}

// A bank books each request that it gets, also a repeated one. It loses each answer, and can be asked afterwards.
type bank struct {
	payments []Payment
}

func (b *bank) charge(o Order, card string) func(context.Context, string) (Payment, error) {
	return func(context.Context, string) (Payment, error) {
		if card == expiredCard {
			return Payment{}, fmt.Errorf("%w: the card has expired", errDeclined)
		}
		return Payment{}, b.book(Payment{Order: o.ID, Card: card, Cents: o.Cents})
	}
}

func (b *bank) refund(_ context.Context, _ string, p Payment) error {
	p.Cents = -p.Cents
	return b.book(p)
}

func (b *bank) book(p Payment) error {
	p.ID = fmt.Sprint("payment-", len(b.payments)+1)
	b.payments = append(b.payments, p)
	return errNoAnswer
}

// findCharge searches by order, and not by the step's key. After a restore, the first card's look-up must also find a
// payment with the backup card.
func (b *bank) findCharge(o Order) func(context.Context, string) (Payment, bool, error) {
	return func(context.Context, string) (Payment, bool, error) {
		i := slices.IndexFunc(b.payments, func(p Payment) bool { return p.Order == o.ID && p.Cents >= 0 })
		if i < 0 {
			return Payment{}, false, nil
		}
		return b.payments[i], true, nil
	}
}

func (b *bank) findRefund(o Order) func(context.Context, string) (bool, error) {
	return func(context.Context, string) (bool, error) {
		return slices.ContainsFunc(b.payments, func(p Payment) bool { return p.Order == o.ID && p.Cents < 0 }), nil
	}
}

// A Label is the result of a checkout.
type Label struct {
	Item    string
	Payment string
}

// A carrier recognises a repeated request by its key. It takes no anvils.
type carrier struct {
	parcels []Label
	keys    []string // of the parcels
}

func (c *carrier) ship(item string, p Payment) func(context.Context, string) (Label, error) {
	return func(_ context.Context, key string) (Label, error) {
		if item == "anvil" {
			return Label{}, errTooHeavy
		}
		if i := slices.Index(c.keys, key); i >= 0 {
			return c.parcels[i], nil
		}
		label := Label{Item: item, Payment: p.ID}
		c.parcels = append(c.parcels, label)
		c.keys = append(c.keys, key)
		return label, nil
	}
}
