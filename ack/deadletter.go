package ack

import (
	"context"
	"crypto/sha256"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack/internal/keys"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/port/deadletter"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/countersign/countersign/once"
)

// A letterStore reaches the dead letters and the failed attempts in a user's database, also behind a wrapper.
type letterStore struct {
	// do makes a request to the store that has a key of the ledger. A wrapper can choose among several stores by that. If there is
	// none, the error is a [*port.HiddenError].
	do func(ctx context.Context, key string, request letterRequest) error
}

type letterRequest func(ctx context.Context, s deadletter.Store) error

func lettersOfLedger(l Ledger) letterStore {
	return letterStore{func(ctx context.Context, key string, request letterRequest) error {
		return request.sendThrough(ctx, l, port.GetEvidence, func(ctx context.Context) error {
			_, err := l.GetEvidence(ctx, key)
			return err
		})
	}}
}

// lettersOfDatabase uses a transaction for each request unless db is a [Ledger]. No wrapper can hide the method LockMessage.
func lettersOfDatabase[T once.Tx](db once.Database[T], handler string) letterStore {
	if l, ok := db.(Ledger); ok {
		return lettersOfLedger(l)
	}
	return letterStore{func(ctx context.Context, key string, request letterRequest) error {
		return db.InTx(ctx, func(ctx context.Context, tx T) error {
			if l, ok := any(tx).(Ledger); ok {
				return lettersOfLedger(l).do(ctx, key, request)
			}
			return request.sendThrough(ctx, tx, port.LockMessage, func(ctx context.Context) error {
				_, err := tx.LockMessage(ctx, once.Key{Handler: handler, ID: key, PublishedNow: true})
				return err
			})
		})
	}}
}

// sendThrough makes the request to the store of db: see [port.Reach].
func (r letterRequest) sendThrough(ctx context.Context, db any, call port.Call, send func(ctx context.Context) error) error {
	p, err := port.Reach(ctx, db, call, send)
	if err != nil {
		return err
	}
	return r(ctx, p.Letters())
}

// isUnsupported reports whether the database is known to keep no letters. One that is away gets the benefit of the doubt.
func (s letterStore) isUnsupported(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, DefaultTimeout)
	defer cancel()
	err := s.do(ctx, "?", func(context.Context, deadletter.Store) error { return nil })
	return port.IsHidden(err)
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
func (s letterStore) dropProvisional(ctx context.Context, key string, payload deadletter.Sum) error {
	err := s.do(ctx, key, func(ctx context.Context, s deadletter.Store) error { return s.DeleteProvisional(ctx, key, payload) })
	if port.IsHidden(err) { // then none was kept
		return nil
	}
	return err
}

// newLetter returns the dead letter of a message that has a key in the ledger. reason must be redacted.
func newLetter(key string, m Message, content deadletter.Content, reason string, keepFor time.Duration) deadletter.Letter {
	origin := deadletter.Origin{
		Key: key, MessageID: m.Key, Delivery: keys.Identity(m.ID), Reason: repeat.ErrorText(reason, MaxReasonBytes), SchemaVersion: m.SchemaVersion,
		PayloadSum: sha256.Sum256(m.Payload),
	}
	if m.Key == "" {
		origin.MessageID = m.ID
	}
	if countersign.CheckIdentity("id", origin.MessageID) != nil {
		origin.MessageID = keys.Identity(origin.MessageID)
	}
	if countersign.CheckIdentity("order key", m.OrderKey) == nil { // nobody can search for another one
		origin.OrderKey = m.OrderKey
	}
	if countersign.CheckTime("publication", m.PublishedAt) == nil {
		origin.PublishedAt = m.PublishedAt
	}
	content.Key = m.Key
	return deadletter.Letter{Origin: origin, Content: content, KeepFor: keepFor}
}
