package batch

import (
	"context"
	"crypto/sha256"
	"time"

	"github.com/countersign/countersign/internal/datasubject"
)

// Port is what the port of a transaction offers for batches.
type Port interface {
	// InsertAnswers gives each message a verdict, and inserts [Answer] for those that are [New]. It locks no message.
	InsertAnswers(ctx context.Context, messages []*Identity) (Inserted, error)

	// LabelAnswers stores the data subjects of answers that InsertAnswers has inserted at a time.
	LabelAnswers(ctx context.Context, at time.Time, labels []Label) error
}

// Answer is what a batch stores for each message. It is the JSON of a struct{}.
const Answer = "{}"

// A Key converts to a once.Key, whose package imports this one.
type Key struct {
	Handler      string
	ID           string
	BodySum      [sha256.Size]byte
	PublishedAt  time.Time
	PublishedNow bool
	KindSum      int64
	KeepsID      bool
}

// An Identity has all that the store needs to recognise a message.
type Identity struct {
	Key
	// OtherIDs are further ids under which the message may have been answered. If one has an answer, the message is
	// [Undecided].
	OtherIDs []string
	// IsPosition says that another message can have had the same id and body. So a duplicate must also have the same
	// time of publication.
	IsPosition bool
}

// A Verdict says what a batch makes of a message.
type Verdict uint8

// The verdicts.
const (
	Undecided Verdict = iota // once.Do must decide
	New
	Duplicate // of a stored message, or of an earlier one in the batch
)

// Inserted is the result of [Port.InsertAnswers].
type Inserted struct {
	Verdicts []Verdict // one for each message
	At       time.Time // the store's time
}

// A Label names the data subject of a message.
type Label struct {
	Key *Key
	datasubject.Label
}
