package peer

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
)

// The verbs for dead letters.
const (
	Exhaust      Verb = "exhaust"       // makes a dead letter of each id, which has expired at once
	EraseLetter  Verb = "erase-letter"  // erases the letter of each id
	PruneLetters Verb = "prune-letters" // deletes the letters that have expired
)

// LetterHandler is the handler whose letters these are.
const LetterHandler = "peer-letters"

// Letter returns the message of which Exhaust makes a dead letter.
func Letter(id string) ack.Message {
	return ack.Message{ID: "d-" + id, Key: id, Subject: "orders", OrderKey: "customer", SchemaVersion: 2, Payload: []byte(id), ReceiveCount: 1}
}

func (w Worker) exhaust(ctx context.Context, id string) (bool, error) {
	m := Letter(id)
	m.PublishedAt = time.Now()
	fail := func(ack.Message) error { return errors.New("on purpose") }
	if err := w.Consume(ctx, &oneMessage{message: m}, fail); !errors.Is(err, countersign.ErrClosed) {
		return false, err
	}
	return true, nil
}

func (w Worker) eraseLetter(ctx context.Context, id string) (bool, error) {
	return port.Of(w.DB).Letters().EraseDelivery(ctx, LetterHandler+":"+id, deadletter.Operator{Name: w.Name, Reason: "asked"})
}

// Consume runs the consumer of [LetterHandler].
func (w Worker) Consume(ctx context.Context, s ack.Source, handle func(ack.Message) error) error {
	switch db := w.DB.(type) {
	case *sqlite.Store:
		return consume(ctx, s, db, handle)
	case *postgres.Store:
		return consume(ctx, s, db, handle)
	default:
		return consume(ctx, s, db.(*mongo.Store), handle)
	}
}

func consume[T once.Tx](ctx context.Context, s ack.Source, db once.Database[T], handle func(ack.Message) error) error {
	options := ack.Options{AttemptLimit: 1, KeepRefusals: time.Nanosecond, Logger: slog.New(slog.DiscardHandler)}
	return ack.Once(ctx, s, db, LetterHandler, func(_ context.Context, _ T, m ack.Message) (bool, error) { return true, handle(m) }, options)
}

// oneMessage is a source that ends after one delivery, and that delivery.
type oneMessage struct {
	message      ack.Message
	wasDelivered bool
}

func (*oneMessage) Confirms() bool { return true }

func (o *oneMessage) Receive(context.Context) (ack.Delivery, error) {
	if o.wasDelivered {
		return nil, countersign.ErrClosed
	}
	o.wasDelivered = true
	return o, nil
}

func (o *oneMessage) Message() ack.Message                            { return o.message }
func (*oneMessage) Ack(context.Context) (bool, error)                 { return true, nil }
func (*oneMessage) Nack(context.Context, string, time.Duration) error { return nil }
func (*oneMessage) Extend(context.Context) error                      { return nil }
func (*oneMessage) Reject(context.Context, string) error              { return nil }
