// Package position chooses the key of a message whose id is a position in a stream, inside the transaction of [once.Do]. Another
// message can have had that position before. It touches only the answers of the message's two keys.
package position

import (
	"context"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/once"
)

// DB is a database for [once.Do] in which the ids of messages are positions.
type DB[T once.Tx] struct {
	Database once.Database[T]
	FoundAs  *string // is set to the key of a message that has a record already
}

// Telemetry returns that of the database.
func (p DB[T]) Telemetry() countersign.Telemetry { return telemetry.Of(p.Database) }

// InTx implements [once.Database].
func (p DB[T]) InTx(ctx context.Context, body func(ctx context.Context, tx *Tx[T]) error) error {
	return p.Database.InTx(ctx, func(ctx context.Context, tx T) error { return body(ctx, &Tx[T]{Inner: tx, foundAs: p.FoundAs}) })
}

// Tx chooses between the two keys of a message. It holds the lock of the first one until
// the commit, so concurrent deliveries choose the same.
type Tx[T once.Tx] struct {
	Inner T
	ID    string // the chosen key, after LockMessage has found no record

	foundAs *string
}

// LockMessage returns the record of the message under either key.
func (p *Tx[T]) LockMessage(ctx context.Context, key once.Key) (*once.Record, error) {
	record, err := p.lockBoth(ctx, key)
	if record != nil && record.ID != "" {
		*p.foundAs = record.ID
	}
	return record, err
}

func (p *Tx[T]) lockBoth(ctx context.Context, key once.Key) (*once.Record, error) {
	// PublishedNow leaves the timestamp of the record alone, and a retention gap to the second look-up.
	first, err := p.Inner.LockMessage(ctx, once.Key{Handler: key.Handler, ID: key.ID, PublishedNow: true})
	if err != nil {
		return nil, err
	}
	second := key
	second.ID = keys.Second(key.ID, key.PublishedAt)
	p.ID = key.ID
	if first != nil {
		same, err := p.isRecordOf(ctx, *first, key)
		if same || err != nil {
			return first, err
		}
		p.ID = second.ID
	}
	// The second record can outlive the first one.
	return p.Inner.LockMessage(ctx, second)
}

// isRecordOf reports whether the record at a message's position belongs to that message.
func (p *Tx[T]) isRecordOf(ctx context.Context, r once.Record, key once.Key) (bool, error) {
	if r.PublishedAt.IsZero() || r.PublishedAt.Equal(key.PublishedAt) {
		return true, nil
	}
	answers, ok := port.As[once.Answers](p.Inner)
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

// RecordAnswer stores the answer under the chosen key.
func (p *Tx[T]) RecordAnswer(ctx context.Context, r once.Record) error {
	r.ID = p.ID
	return p.Inner.RecordAnswer(ctx, r)
}
