package ack

import (
	"context"

	"github.com/countersign/countersign/ack/internal/keys"
)

// A position in a stream identifies a message only until the stream is created again. The first message at a position
// has the position as its key, which is stored format. Later ones have a second key with the broker's timestamp.

// keyIsPosition reports whether another message can have had the key before. A source that wraps
// another one and sets a key of its own turns that off.
func (m Message) keyIsPosition() bool {
	return m.IDIsPosition && m.Key != "" && m.Key == m.ID && !m.PublishedAt.IsZero()
}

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
