package answer

import (
	"context"

	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/messagelock"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/once"
)

// Former is the id that a message had before its source got the option Key. If the message has no answer under its own
// id, it may have one under this id, and is then a duplicate. The zero value says that the id has not changed.
type Former struct {
	ID          string
	KindSum     int64 // of the message's Kind, although its own key is custom
	IsBrokersID bool  // ID is that of the delivery, so it can be a position in a stream
}

// IsAnswerOf reports whether the record under the former id answers the message with a key.
//
// The new key may exist to tell two messages apart that share an id and a payload, such as "paid" and "cancelled". An
// answer doesn't name its delivery, so the kind decides. One without a kind was stored under a custom key, or else
// under a position, whose time of publication decides.
func (f Former) IsAnswerOf(r once.Record, key once.Key) bool {
	isSamePosition := r.KindSum == 0 && f.mayBePosition(key) && r.PublishedAt.Equal(key.PublishedAt)
	return r.BodySum == key.BodySum && (r.KindSum == f.KindSum || isSamePosition)
}

func (f Former) mayBePosition(key once.Key) bool { return f.IsBrokersID && !key.PublishedAt.IsZero() }

// lockOwnID locks the message under its own id. If that has no record, it sets t.former. A backend does both in one
// round trip. A user's wrapper of the transaction must see the LockMessage, and takes a second one.
func (t *Tx[T]) lockOwnID(ctx context.Context, key once.Key) (own *once.Record, err error) {
	formerID := t.terms.Former.ID
	if formerID == "" {
		return t.Inner.LockMessage(ctx, key)
	}
	if p, ok := port.OfBackend(t.Inner).(messagelock.Port); ok {
		own, t.former, err = p.LockMessageWithFormerID(ctx, key, formerID)
		return own, err
	}
	if own, err = t.Inner.LockMessage(ctx, key); own == nil && err == nil {
		t.former, err = t.readRecord(ctx, key.Handler, formerID)
	}
	return own, err
}

// findFormer returns the record that answers the message under its former id, or nil.
func (t *Tx[T]) findFormer(ctx context.Context, key once.Key) (*once.Record, error) {
	f, record := t.terms.Former, t.former
	switch {
	case record == nil:
		return nil, nil
	case f.IsAnswerOf(*record, key):
		*t.foundAs = record.ID
		return record, nil
	case !f.mayBePosition(key):
		return nil, nil
	}
	// Another message has had the position, so this one would have got the second key.
	record, err := t.readRecord(ctx, key.Handler, keys.Second(f.ID, key.PublishedAt))
	if record == nil || record.BodySum != key.BodySum {
		return nil, err
	}
	*t.foundAs = record.ID
	return record, nil
}

// readRecord returns the record of an id without locking it, or nil. It is also nil if the transaction can't do that.
func (t *Tx[T]) readRecord(ctx context.Context, handler, id string) (*once.Record, error) {
	answers, ok := any(t.Inner).(once.Answers)
	if !ok {
		return nil, nil
	}
	answered, err := answers.ReadAnswer(ctx, handler, id)
	if answered == nil || err != nil {
		return nil, err
	}
	return &answered.Record, nil
}
