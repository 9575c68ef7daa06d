package ack

import (
	"context"
	"errors"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/deadletter"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/once"
)

// A letterStore reaches the dead letters and the failed attempts in a user's database, also behind a wrapper.
type letterStore struct {
	// withLedger calls use with the database's ledger, or returns [deadletter.ErrUnsupported] if there is none.
	withLedger func(ctx context.Context, use func(ctx context.Context, l Ledger) error) error
}

func lettersOfLedger(l Ledger) letterStore {
	return letterStore{func(ctx context.Context, use func(context.Context, Ledger) error) error { return use(ctx, l) }}
}

// lettersOfDatabase uses a transaction for each request if only transactions are a [Ledger].
func lettersOfDatabase[T once.Tx](db once.Database[T]) letterStore {
	if l, ok := db.(Ledger); ok {
		return lettersOfLedger(l)
	}
	return letterStore{func(ctx context.Context, use func(context.Context, Ledger) error) error {
		return db.InTx(ctx, func(ctx context.Context, tx T) error {
			l, ok := any(tx).(Ledger)
			if !ok {
				return deadletter.ErrUnsupported
			}
			return use(ctx, l)
		})
	}}
}

// do makes a request to the store that has a key of the ledger. A wrapper can choose among several stores by that.
func (s letterStore) do(ctx context.Context, key string, request func(ctx context.Context, s deadletter.Store) error) error {
	return s.withLedger(ctx, func(ctx context.Context, l Ledger) error {
		store, err := deadletter.Reach(ctx, func(ctx context.Context) error {
			_, err := l.GetEvidence(ctx, key)
			return err
		})
		if err != nil {
			return err
		}
		return request(ctx, store)
	})
}

// keep stores a dead letter, and returns its id when it is durable.
func (s letterStore) keep(ctx context.Context, l deadletter.Letter) (string, error) {
	return repeat.WhileUnknown(ctx, repeats, func() (id string, err error) {
		err = s.do(ctx, l.Key, func(ctx context.Context, s deadletter.Store) (err error) {
			id, err = s.KeepLetter(ctx, l)
			return err
		})
		return id, err
	})
}

// dropProvisional deletes the provisional letters of a gate's message that needs none any more.
func (s letterStore) dropProvisional(ctx context.Context, key string) error {
	err := s.do(ctx, key, func(ctx context.Context, s deadletter.Store) error { return s.DeleteProvisional(ctx, key) })
	if errors.Is(err, deadletter.ErrUnsupported) { // then none was kept
		return nil
	}
	return err
}

// newLetter returns the dead letter of a message that has a key in the ledger. reason must be redacted.
func newLetter(key string, m Message, content deadletter.Content, reason string, keepFor time.Duration) deadletter.Letter {
	origin := deadletter.Origin{
		Key: key, MessageID: m.Key, Delivery: identity(m.ID), Reason: repeat.ErrorText(reason, MaxReasonBytes), SchemaVersion: m.SchemaVersion,
	}
	if m.Key == "" {
		origin.MessageID = m.ID
	}
	if countersign.CheckIdentity("id", origin.MessageID) != nil {
		origin.MessageID = identity(origin.MessageID)
	}
	if countersign.CheckTime("publication", m.PublishedAt) == nil {
		origin.PublishedAt = m.PublishedAt
	}
	content.Key = m.Key
	return deadletter.Letter{Origin: origin, Content: content, KeepFor: keepFor}
}
