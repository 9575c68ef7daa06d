package ack

import (
	"context"

	"github.com/countersign/countersign/ack/internal/keys"
)

// A rekeyedDelivery shows its message under the second key.
type rekeyedDelivery struct{ Delivery }

func withSecondKey(d Delivery) Delivery { return rekeyedDelivery{d} }

func (d rekeyedDelivery) Message() Message {
	m := d.Delivery.Message()
	m.Key = keys.Second(m.Key, m.PublishedAt)
	return m
}

// withStoredKey returns the delivery under its second key if that has a record. The record of the
// first key can't tell, because it may have been pruned.
func (g *Gate) withStoredKey(ctx context.Context, d Delivery) (Delivery, error) {
	if !d.Message().keyIsPosition() {
		return d, nil
	}
	second := withSecondKey(d)
	record, err := g.ledger.GetEvidence(ctx, g.c.key(second.Message()))
	if err != nil || record.Key == "" {
		return d, err
	}
	return second, nil
}
