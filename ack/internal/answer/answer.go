// Package answer adds to the transaction of [once.Do] what only a consumer knows of a message: its kind, whether its id
// must outlive its answer, whether that id is a position in a stream, and which id it had before. It touches only the
// answers of that message.
package answer

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/telemetry"
	"github.com/countersign/countersign/once"
)

// Terms say how the answer to a message is found and stored.
type Terms struct {
	KindSum    int64 // see [once.Key]
	KeepsID    bool  // likewise
	IsPosition bool  // another message can have had the id before
	IsSpared   bool  // no answer of its key can have been deleted, however old it is: see [deadletter.Spared]

	Former Former
}

// ErrOtherKind accompanies a [*once.IDConflictError] if the two messages differ only in their kinds.
var ErrOtherKind = fmt.Errorf("the kinds differ: %w", countersign.ErrRefused)

// DB is the database of one call of [once.Do].
type DB[T once.Tx] struct {
	Database once.Database[T]
	Terms    Terms
	FoundAs  *string // is set to the key of a message that has a record already

	Continued countersign.Telemetry // replaces the database's if the message's operation has begun in a batch
}

// Telemetry returns where Do reports the message.
func (db DB[T]) Telemetry() countersign.Telemetry {
	if db.Continued != nil {
		return db.Continued
	}
	return telemetry.Of(db.Database)
}

// InTx implements [once.Database].
func (db DB[T]) InTx(ctx context.Context, body func(ctx context.Context, tx *Tx[T]) error) error {
	return db.Database.InTx(ctx, func(ctx context.Context, tx T) error {
		return body(ctx, &Tx[T]{Inner: tx, terms: db.Terms, foundAs: db.FoundAs})
	})
}

// Tx is a transaction of [DB].
type Tx[T once.Tx] struct {
	Inner T
	ID    string // the key of the new answer, after LockMessage has found no record

	terms   Terms
	foundAs *string
	former  *once.Record // under the former id, after [Tx.lockOwnID]
}

// LockMessage returns the record of the message. If that belongs to another kind, the error matches [ErrOtherKind].
func (t *Tx[T]) LockMessage(ctx context.Context, key once.Key) (record *once.Record, err error) {
	t.ID = key.ID
	key.KindSum = t.terms.KindSum
	key.PublishedNow = key.PublishedNow || t.terms.IsSpared // which skips the watermark
	if t.terms.IsPosition {
		record, err = t.lockPosition(ctx, key)
	} else {
		record, err = t.lockOwnID(ctx, key)
	}
	if _, isGap := errors.AsType[*countersign.RetentionGapError](err); record == nil && (err == nil || isGap) {
		if former, err := t.findFormer(ctx, key); former != nil || err != nil {
			return former, err
		}
	}
	if record == nil || err != nil {
		return record, err
	}
	if record.ID != "" {
		*t.foundAs = record.ID
	}
	if record.BodySum == key.BodySum && deadletter.KindsDiffer(record.KindSum, key.KindSum) {
		return nil, fmt.Errorf("%w (%w)", &once.IDConflictError{Handler: key.Handler, ID: key.ID}, ErrOtherKind)
	}
	return record, nil
}

// RecordAnswer stores the answer under the chosen key.
func (t *Tx[T]) RecordAnswer(ctx context.Context, r once.Record) error {
	r.ID, r.KindSum, r.KeepsID = t.ID, t.terms.KindSum, t.terms.KeepsID
	return t.Inner.RecordAnswer(ctx, r)
}

// lockPosition chooses between the two keys of a message whose id is a position, and returns the record under either.
// The transaction holds the lock of the first key until its commit, so concurrent deliveries choose the same.
func (t *Tx[T]) lockPosition(ctx context.Context, key once.Key) (*once.Record, error) {
	// PublishedNow leaves the timestamp of the record alone, and a retention gap to the second look-up.
	first, err := t.lockOwnID(ctx, once.Key{Handler: key.Handler, ID: key.ID, PublishedNow: true})
	if err != nil {
		return nil, err
	}
	second := key
	second.ID = keys.Second(key.ID, key.PublishedAt)
	t.ID = key.ID
	if first != nil {
		same, err := t.isRecordOf(ctx, *first, key)
		if same || err != nil {
			return first, err
		}
		t.ID = second.ID
	}
	// The second record can outlive the first one.
	return t.Inner.LockMessage(ctx, second)
}

// isRecordOf reports whether the record at a message's position belongs to that message.
func (t *Tx[T]) isRecordOf(ctx context.Context, r once.Record, key once.Key) (bool, error) {
	if r.PublishedAt.IsZero() || r.PublishedAt.Equal(key.PublishedAt) {
		return true, nil
	}
	answers, ok := any(t.Inner).(once.Answers)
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
