package once

import (
	"crypto/sha256"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/valid"
)

// A Message is what a handler is asked to handle.
type Message struct {
	// Handler names the handler, as in "reserve-stock". It is part of the identity, so
	// several handlers can each handle the same message once. Do not rename it: all old
	// messages would be new to the new name.
	Handler string

	// ID is the same on every delivery of the message: the broker's message id, or the
	// Idempotency-Key of an HTTP client, after you have checked that there is one. If
	// several senders choose ids, put the sender in front, as in customer+"/"+key.
	// Otherwise one of them gets the other's answer.
	ID string

	// Body is what the handler reads. The same ID with another body is an
	// [*IDConflictError], never the answer to another question. Bodies are compared byte
	// by byte. Only the SHA-256 is stored.
	Body []byte

	// PublishedAt is when the message was published, as the broker says: the same on every
	// delivery. Set it if old answers are to be deleted: see package
	// [github.com/countersign/countersign/retention]. The answers to messages without it are
	// kept for ever, except with PublishedNow. If a message is sent again, its answer is as old
	// as the latest publication.
	PublishedAt time.Time

	// PublishedNow is for messages that have no such time, like HTTP requests. Each delivery counts as published when it comes. So old
	// answers can be deleted, and a delivery that comes after that is handled like a new message. Repetitions don't prolong the
	// life of the answer.
	PublishedNow bool
}

func (m Message) key() Key {
	return Key{PublishedNow: m.PublishedNow, Handler: m.Handler, ID: m.ID, BodySum: sha256.Sum256(m.Body), PublishedAt: m.PublishedAt.UTC().Truncate(time.Microsecond)}
}

// A Key identifies a message to a store.
type Key struct {
	Handler string
	ID      string
	BodySum [sha256.Size]byte // of the message's body

	PublishedAt  time.Time // in UTC, truncated to microseconds; zero if the message has none
	PublishedNow bool      // the store sets PublishedAt to its own time, and never returns a [*countersign.RetentionGapError]

	// Package ack sets these two. A store keeps them with the record.
	KindSum int64 `json:",omitzero"` // a hash of the message's kind; 0 if that is not known
	KeepsID bool  `json:",omitzero"` // retention deletes only the record's Answer
}

// Check reports the first rule that the key breaks, as
// [countersign.CheckIdentity] does.
func (k Key) Check() error {
	if err := countersign.CheckIdentity("handler", k.Handler); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("message id", k.ID); err != nil {
		return err
	}
	return valid.Time("time of publication", k.PublishedAt)
}

// MaxAnswerBytes is the greatest size of an answer as JSON.
const MaxAnswerBytes = 1 << 20

// A Record is the stored answer or refusal. Only two things change it. PublishedAt moves to the latest publication of
// the message. And [Eraser.EraseAnswer] empties Answer, as does retention where it leaves the id.
type Record struct {
	Key
	Refused bool
	// Answer is the handler's answer as JSON, or the reason of the refusal as plain
	// text.
	Answer []byte
}

// Check reports the first rule that the record breaks.
func (r Record) Check() error {
	if err := r.checkAnswer(); err != nil {
		return err
	}
	return r.Key.Check()
}

func (r Record) checkAnswer() error {
	if n := len(r.Answer); n > MaxAnswerBytes {
		return &countersign.LimitError{Field: "answer", Unit: "bytes", Limit: MaxAnswerBytes, Actual: int64(n)}
	}
	return nil
}
