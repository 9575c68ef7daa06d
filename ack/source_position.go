package ack

import (
	"context"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/once"
)

// A position in a stream identifies a message only until the stream is created again. The first
// message at a position has the position as its key, which is all that older releases look for.
// Later ones have a second key with the broker's timestamp.

// keyIsPosition reports whether another message can have had the key before. A source that wraps
// another one and sets a key of its own turns that off.
func (m Message) keyIsPosition() bool {
	return m.IDIsPosition && m.Key != "" && m.Key == m.ID && !m.PublishedAt.IsZero()
}

// secondKey is stored, so its format must never change.
func secondKey(position string, published time.Time) string {
	return fmt.Sprintf("%s@%d", identity(position), published.UnixMicro())
}

// A rekeyedDelivery shows its message under the second key.
type rekeyedDelivery struct{ Delivery }

func withSecondKey(d Delivery) Delivery { return rekeyedDelivery{d} }

func (d rekeyedDelivery) Message() Message {
	m := d.Delivery.Message()
	m.Key = secondKey(m.Key, m.PublishedAt)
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

// positionDB is a database for [once.Do] in which the ids of messages are positions.
type positionDB[T once.Tx] struct{ db once.Database[T] }

func (p positionDB[T]) Telemetry() countersign.Telemetry { return telemetry.Of(p.db) }

func (p positionDB[T]) InTx(ctx context.Context, body func(ctx context.Context, tx *positionTx[T]) error) error {
	return p.db.InTx(ctx, func(ctx context.Context, tx T) error { return body(ctx, &positionTx[T]{tx: tx}) })
}

// positionTx chooses between the two keys of a message. It holds the lock of the first one until
// the commit, so concurrent deliveries choose the same.
type positionTx[T once.Tx] struct {
	tx T
	id string // the chosen key, after LockMessage has found no record
}

func (p *positionTx[T]) LockMessage(ctx context.Context, key once.Key) (*once.Record, error) {
	// PublishedNow leaves the timestamp of the record alone, and a retention gap to the second look-up.
	first, err := p.tx.LockMessage(ctx, once.Key{Handler: key.Handler, ID: key.ID, PublishedNow: true})
	if err != nil {
		return nil, err
	}
	second := key
	second.ID = secondKey(key.ID, key.PublishedAt)
	p.id = key.ID
	if first != nil {
		same, err := p.isRecordOf(ctx, *first, key)
		if same || err != nil {
			return first, err
		}
		p.id = second.ID
	}
	// The second record can outlive the first one.
	return p.tx.LockMessage(ctx, second)
}

// isRecordOf reports whether the record at a message's position belongs to that message.
func (p *positionTx[T]) isRecordOf(ctx context.Context, r once.Record, key once.Key) (bool, error) {
	if r.PublishedAt.IsZero() || r.PublishedAt.Equal(key.PublishedAt) {
		return true, nil
	}
	answers, ok := port.As[once.Answers](p.tx)
	if !ok || r.BodySum != key.BodySum || r.PublishedAt.Before(key.PublishedAt) {
		return false, nil
	}
	// Somebody may have sent the message again with its position as the id, which has moved the
	// timestamp of the record. Then the answer was given between the two publications.
	answered, err := answers.ReadAnswer(ctx, key.Handler, key.ID)
	if answered == nil || err != nil {
		return false, err
	}
	return !answered.At.Before(key.PublishedAt) && answered.At.Before(r.PublishedAt), nil
}

func (p *positionTx[T]) RecordAnswer(ctx context.Context, r once.Record) error {
	r.ID = p.id
	return p.tx.RecordAnswer(ctx, r)
}
