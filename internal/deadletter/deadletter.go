// Package deadletter declares what a store keeps of messages that could not be handled: their bodies as dead letters, and the number of
// their failed attempts. Package ack writes both, and package ops reads and erases them. They get the [Store] from the port.
package deadletter

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"time"

	"github.com/countersign/countersign/internal/datasubject"
)

// A Store keeps dead letters and failed attempts. Only ReadLetter and ReadErrorTexts can return a part of a message.
type Store interface {
	Replays

	// KeepLetter stores a letter of any size, and returns its id. Contents under one key that differ only in their headers are one
	// letter, so the request can be repeated after any error. A letter that is not provisional never becomes so. A large letter takes
	// several transactions, and is partial until the last one.
	KeepLetter(ctx context.Context, l Letter) (id string, err error)

	// ListLetters returns a page of letters in the order of their keys. The page's Name is a whole key of the ledger. A page
	// before the last can be empty.
	ListLetters(ctx context.Context, p Page) (heads []Head, next string, err error)

	// FindLetters returns letters by their MessageID or their OrderKey. A prefix is only that of a MessageID.
	FindLetters(ctx context.Context, m Match) ([]Head, error)

	// ReadLetter returns the content of a letter. It is not found if the letter is partial, or has been deleted. If its parts
	// are not what was stored, the error matches [ErrDamaged].
	ReadLetter(ctx context.Context, h Head) (c Content, found bool, err error)

	// ReadErrorTexts returns the ErrorText of each letter, in the order of heads. It takes one read, which has none of
	// the bodies. The text is empty for a letter that is partial or damaged, or that has been deleted.
	ReadErrorTexts(ctx context.Context, heads []Head) ([]string, error)

	// DeleteProvisional deletes the provisional letters with a key and a payload.
	DeleteProvisional(ctx context.Context, key string, payload Sum) error

	// SweepLetters looks at a page of provisional letters, and deletes those whose messages were handled. It returns how many it has left.
	SweepLetters(ctx context.Context, p Page) (left int, next string, err error)

	// EraseDelivery deletes the letters and the refused deliveries with a key, and the reason in its evidence. It reports whether
	// the key has any record. It can fail with [ErrReplaying]. It also deletes the pending row of new_jobs with the key.
	EraseDelivery(ctx context.Context, key string, by Operator) (found bool, err error)

	// CountFailure adds a failed attempt, and returns how many the message has had. If it has an answer, that is 0.
	CountFailure(ctx context.Context, m Message, reason string) (attempts int, err error)

	// ForgetFailure deletes the count of a message, and its provisional letters with a payload. Others can be the only copy of
	// another message with that id.
	ForgetFailure(ctx context.Context, m Message, payload Sum) error

	// DeleteFailure erases the count of a message and all its provisional letters, and reports whether there were any. It can fail
	// with [ErrReplaying].
	DeleteFailure(ctx context.Context, m Message, by Operator) (found bool, err error)

	// SweepFailures looks at a page of counts, and deletes those of messages that have an answer. It returns how many it has left.
	SweepFailures(ctx context.Context, p Page) (left int, next string, err error)

	// ListFailures returns a page of the failing messages, in the order of their handlers and ids. The page's Name is a handler. A page
	// before the last can be empty.
	ListFailures(ctx context.Context, p Page) (failures []Failure, next string, err error)

	// FindFailures returns failing messages by their ID.
	FindFailures(ctx context.Context, m Match) ([]Failure, error)

	// ListLatestRefusals returns a page of the consumers' latest refusals, in no useful order. The page has no Name.
	ListLatestRefusals(ctx context.Context, p Page) (refusals []LatestRefusal, next string, err error)
}

// A LatestRefusal says when a consumer last refused a message, unless that has an alarm of its own. It has nothing of
// the message, so no erasure needs to find it. Its JSON is stored format.
type LatestRefusal struct {
	Consumer string    `json:"consumer"` // the part of the ledger's key before the first colon
	Refusal  string    `json:"refusal"`  // an ack.Refusal
	At       time.Time `json:"at"`       // up to a minute too early
}

// RefusalShownFor is how long the overview and the default list show a refusal as a problem.
const RefusalShownFor = 24 * time.Hour

// QuarantinePrefix begins the reason of a refusal whose message is a job, which has an alarm of its own. A refusal has
// no column for that fact, so the text is stored format.
const QuarantinePrefix = "its job was quarantined: "

// ErrDamaged is the cause of an error about the content of a letter.
var ErrDamaged = errors.New("its parts are not what was stored")

// ErrReplaying refuses the erasure of a letter that a consumer has in its hands. Its handler would store the data again.
var ErrReplaying = errors.New(Running.Cause())

// PayloadVersion is the version of the fingerprint in a refusal of ack.Once. Its sum is the [Sum] of the message.
const PayloadVersion = 1

// A Letter is a message that can leave its broker without having been handled.
type Letter struct {
	Origin
	Content Content
	KeepFor time.Duration     // 0 is for ever
	Label   datasubject.Label // KeepLetter takes it from the context. Without a subject, the letter keeps the one that it has
}

// An Origin says where a letter comes from. It has names, and nothing else of the message's content.
type Origin struct {
	Key           string // in the ledger
	MessageID     string // the part of Key that operators search for
	OrderKey      string // of the message; operators search for it too
	PayloadSum    Sum    // as in the answer of the message
	KindSum       int64  // likewise: see [SumOfKind]
	Delivery      string // the broker's id
	Reason        string // redacted
	SchemaVersion uint32
	PublishedAt   time.Time

	// Provisional says that the broker still delivers the message, but can delete it at any time. No read finds such a letter after
	// the message was handled: it has an answer of Handler with its MessageID and PayloadSum, or without a Handler, its evidence allows
	// the acknowledgment.
	Provisional bool
	Handler     string // of ack.Once; empty for a gate: see [Origin.Consumer]
}

// A Sum is the SHA-256 of a message's payload. That can be another part of the message than its body.
type Sum = [sha256.Size]byte

// Message returns the name of the answer that makes a provisional letter obsolete.
func (o Origin) Message() Message { return Message{Handler: o.Handler, ID: o.MessageID} }

// Content is what is needed to publish a message again. All of its fields can have any bytes.
type Content struct {
	Subject  string // or the topic, or the queue
	Key      string // of the message, whole
	OrderKey []byte // by which the broker routes or orders it
	Headers  []Header
	Body     []byte

	Received *Received `json:",omitzero"` // nil in the letters of 1d212f7b, and in those of gates before 0.14

	// ErrorText is the handler's latest error. It can quote the message, so it is stored with that. If a letter is kept again, an empty
	// text leaves the stored one as it is.
	ErrorText string `json:"-"`
}

// Received has what a replay needs of a message, besides its origin and what its source decodes. Its JSON is stored format. It has
// bytes instead of texts, because JSON would change what is not UTF-8.
type Received struct {
	Kind            []byte `json:"kind,omitempty"`
	Subject         []byte `json:"subject,omitempty"`
	OrderKey        []byte `json:"order_key,omitempty"`
	Traceparent     []byte `json:"traceparent,omitempty"`
	Tracestate      []byte `json:"tracestate,omitempty"`
	Nanosecond      int    `json:"nanosecond,omitzero"` // of its time of publication
	IDIsPosition    bool   `json:"id_is_position,omitzero"`
	OrderedBySource bool   `json:"ordered_by_source,omitzero"`
	HasEmptyBody    bool   `json:"empty_body,omitzero"` // and not a nil one
	HasAddedKind    bool   `json:"added_kind,omitzero"` // the last header was not among those of the message
}

// A Header of a message. Names can repeat.
type Header struct {
	Name  string
	Value []byte
}

// A Head is a stored letter without its content.
type Head struct {
	Origin
	ID        string // a hash of the content without its headers
	BodySize  int    // in bytes
	Stored    int    // how many bytes are stored: first the body, and then at once the rest
	KeptAt    time.Time
	ExpiresAt time.Time // zero is never
	Pruning   Pruning
}

// Pruning says whether the watermark of its handler's answers applies to a letter of ack.Once. It is empty in the
// letters of gates, and in those of releases up to 0.13. Its values are stored format.
type Pruning string

const (
	// Spared says that the letter's key had no answer when it was stored, and that none can have been deleted before.
	// Pruning leaves the id of any later answer, so the letter can be replayed at any age.
	Spared Pruning = "spared"
	// Exposed is any other letter. It can't be replayed once the watermark has passed it.
	Exposed Pruning = "exposed"
)

// IsPartial reports whether some of the content is not stored yet. The broker then still has the message.
func (h Head) IsPartial() bool { return h.Stored <= h.BodySize }

// A Message is named like its answer.
type Message struct{ Handler, ID string }

// A Failure is a message whose handler has failed, and that has no answer.
type Failure struct {
	Message
	Attempts        int
	Reason          string // of the latest one, redacted
	FirstAt, LastAt time.Time
}

// A Page is a part of a list.
type Page struct {
	Name  string // narrows the list; empty is all
	After string // the cursor of the page before
	Limit int    // must be positive
}

// A Match is a search for an id.
type Match struct {
	ID       string
	IsPrefix bool // find the longer ids that begin with it instead
	Limit    int  // must be positive
}

// An Operator is who erases something, and why.
type Operator struct {
	Name, Reason string
	IsDryRun     bool // the transaction will be rolled back, so deletions that could be too large for it are left out
}

// SumOfKind returns what the store keeps of a message's kind, or 0 for an empty one. It is a hash, because a kind can
// be a subject of any length, with personal data. The result is stored format.
func SumOfKind(kind string) int64 {
	if kind == "" {
		return 0
	}
	sum := sha256.Sum256([]byte(kind))
	return max(int64(binary.BigEndian.Uint64(sum[:])>>1), 1)
}

// KindsDiffer reports whether two results of [SumOfKind] are both known, and differ.
func KindsDiffer(a, b int64) bool { return a != 0 && b != 0 && a != b }
