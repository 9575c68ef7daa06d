package once

import (
	"context"
	"crypto/sha256"
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/valid"
)

// A Database runs a function in one of its transactions. Every backend of this
// library is one; T is the backend's own type of transaction, as *sqlite.Tx.
type Database[T Tx] interface {
	// InTx runs body in a transaction and commits it if body returns nil. After a
	// failure that wrote nothing, body may run again from the beginning. An error of
	// body rolls everything back and is returned. It matches
	// [countersign.ErrUnknownOutcome] if and only if the transaction may have been
	// committed.
	InTx(ctx context.Context, body func(ctx context.Context, tx T) error) error
}

// A Tx is what [Do] needs of a transaction.
type Tx interface {
	// LockMessage returns the record of a message, or nil if it has none. Until the
	// transaction ends, no other transaction gets past LockMessage for the same
	// handler and id: it waits, or it fails and is repeated. If the record may have been deleted, the error is a
	// [*countersign.RetentionGapError].
	//
	// In the transaction of [Do] or of a job, a record that needs no change can be returned without that wait.
	//
	// If the key has the record's BodySum and a later publication, the stored PublishedAt moves
	// there, unless it is zero, the key has PublishedNow, or both have a KindSum and these differ.
	LockMessage(ctx context.Context, key Key) (*Record, error)
	// RecordAnswer stores the record of a message that this transaction has locked.
	// It is written at the latest with the commit.
	RecordAnswer(ctx context.Context, r Record) error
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

// Answers are for operators and tests. Every backend implements it.
type Answers interface {
	// ReadAnswer returns how a message was answered, or nil if it has no record.
	ReadAnswer(ctx context.Context, handler, id string) (*Answered, error)

	// FindAnswers returns how messages with these ids were answered, by any handler. If there are more than 1,000 handlers, it looks at
	// the first ones.
	FindAnswers(ctx context.Context, ids []string) ([]Answered, error)
}

// Answered is a record with its time.
type Answered struct {
	Record
	At time.Time // the store's time
}

// An Eraser erases single answers. Every store of this library implements it; their transactions don't.
type Eraser interface {
	// EraseAnswer removes the answer to a message, or the reason of its refusal, and reports whether
	// the message has a record. The handler's name, the id, the hash of the body and the times stay,
	// so the handler does not run again. [Do] then returns an [*UnreadableAnswerError] that matches
	// [ErrErased], or a [*RefusedError] without a reason.
	//
	// The erasure is listed in the audit log, once. You can repeat the request after any error.
	EraseAnswer(ctx context.Context, req EraseAnswer) (found bool, err error)
}

// EraseAnswer is the request of [Eraser.EraseAnswer].
type EraseAnswer struct {
	Handler  string
	ID       string // of the message
	Operator string // who erases the answer
	Reason   string // for the audit log; it can be empty
}

// Check returns the first error in the request: a [*countersign.MalformedError] or a [*countersign.LimitError].
func (r EraseAnswer) Check() error {
	if err := (Key{Handler: r.Handler, ID: r.ID}).Check(); err != nil {
		return err
	}
	if err := countersign.CheckIdentity("operator", r.Operator); err != nil {
		return err
	}
	return valid.Text("reason", r.Reason, audit.MaxReasonBytes)
}

// ErrErased is the cause of an [*UnreadableAnswerError] after [Eraser.EraseAnswer], or after retention has left only
// the id of a message. It matches [countersign.ErrRefused].
var ErrErased = fmt.Errorf("once: the answer was erased: %w", countersign.ErrRefused)
