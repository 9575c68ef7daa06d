package once

import (
	"context"
	"time"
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
