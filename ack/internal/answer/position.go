package answer

import (
	"context"

	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/once"
)

// lockPosition chooses between the two keys of a message whose id is a position, and returns the record under either.
// The transaction holds the lock of the first key until its commit, so concurrent deliveries choose the same.
func (t *Tx[T]) lockPosition(ctx context.Context, key once.Key) (*once.Record, error) {
	// PublishedNow leaves the timestamp of the record alone, and a retention gap to the second look-up.
	first, err := t.Inner.LockMessage(ctx, once.Key{Handler: key.Handler, ID: key.ID, PublishedNow: true})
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
