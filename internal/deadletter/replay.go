package deadletter

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign/internal/datasubject"
	"github.com/countersign/countersign/internal/digest"
)

const (
	// MarkLease is how long a mark belongs to the consumer that has taken or renewed it.
	MarkLease = 30 * time.Second

	// MarkPoll is how often a consumer looks for marks if nobody wakes it, and how long a mark rests after it was given back.
	MarkPoll = 5 * time.Second

	// MaxTakes is how often a mark can be taken without a result. A letter that kills its process is then a dead letter again.
	MaxTakes = 3

	// LongestSilence is how long a message can stay away before its broker is assumed to have given it up.
	LongestSilence = time.Hour
)

// The reason of a letter begins with one of these after a replay that has not succeeded. They are stored format.
const (
	FailedReplayPrefix  = "the replay has failed: "
	RefusedReplayPrefix = "the replay was refused, because "
)

// Replays are the requests with which an operator marks letters, and their consumer handles them again. A mark only
// decides who tries a letter and when. The effect happens once for the same reason as with a delivery: ack.Once locks
// the message and stores its answer, and a gate goes by its record.
type Replays interface {
	// ReviewLetters returns the first letters of each key, with what has become of them. Keys without letters are left out.
	ReviewLetters(ctx context.Context, keys []string) (map[string]Reviews, error)

	// MarkLetters marks those letters of a key that have no obstacle, and lists that in the audit log. If there is none, it changes
	// nothing and returns the obstacle.
	MarkLetters(ctx context.Context, d Decision) (Obstacle, error)

	// UnmarkLetters is like MarkLetters, and deletes the marks that no consumer holds.
	UnmarkLetters(ctx context.Context, d Decision) (Obstacle, error)

	// ListMarks returns a page of the marks whose messages are not handled, in no useful order. It ignores the page's Name. A page
	// before the last can be empty.
	ListMarks(ctx context.Context, p Page) (marks []Mark, next string, err error)

	// ListenForMarks returns a channel that is closed when this process learns of a new mark. Call leave when you stop waiting. It
	// makes no request, and also works after the transaction of this store has ended.
	ListenForMarks(handler string) (woken <-chan struct{}, leave func())

	// TakeMark leases a mark of a handler to a consumer, which must hold no other one. So the request can be repeated after any error.
	// It ends the marks that it comes across and that can't be replayed any more. The marks of one order key are leased
	// one at a time, in the order of their [Position]: see [Worklist].
	TakeMark(ctx context.Context, t Taker) (r Review, found bool, err error)

	// RenewMark begins the lease of a mark anew. Like the next two, it does nothing if the mark has another taker by now.
	RenewMark(ctx context.Context, m Mark) error

	// ReleaseMark gives a mark back after a stop or an outage. The take does not count.
	ReleaseMark(ctx context.Context, m Mark) error

	// EndMark deletes a mark, and notes the result in its letter.
	EndMark(ctx context.Context, m Mark, r Result) error
}

// A Taker is a consumer that looks for marks.
type Taker struct {
	Handler string // or the scope of a gate
	ID      string
	IsGate  bool // a gate and a handler of ack.Once can have one name, and leave each other's letters alone

	Worklist *Worklist // pass the same one with each request; nil reads all marks each time
}

// A Mark asks the consumer of a letter to handle it again. Its JSON is stored format. It has names only, so it needs no
// erasure.
type Mark struct {
	Handler  string    `json:"handler"`
	Key      string    `json:"key"`
	Letter   string    `json:"letter"` // its ID
	Operator string    `json:"operator"`
	At       time.Time `json:"at"`

	// KeepFor is that of the letter, which has no expiry while it is marked. So no release deletes it.
	KeepFor time.Duration `json:"keep_for,omitzero"`

	Taker string    `json:"taker,omitzero"` // the consumer that has taken it last, unless that has given it back
	Until time.Time `json:"until,omitzero"` // nobody else takes it before
	Takes int       `json:"takes,omitzero"` // that were not given back
}

// IsFree reports whether any consumer can take the mark. A time beyond the longest lease comes from a clock that was ahead.
func (m Mark) IsFree(now time.Time) bool {
	return !m.Until.After(now) || m.Until.After(now.Add(2*MarkLease))
}

// IsHeld reports whether a consumer has taken the mark, and still has its lease.
func (m Mark) IsHeld(now time.Time) bool { return m.Taker != "" && !m.IsFree(now) }

// A Review is a letter with what has become of its message.
type Review struct {
	Head
	HandledAt time.Time // zero unless the message was handled after all
	Obstacle  Obstacle  // to marking it
	Mark      Mark      // zero unless it is marked
	Position  Position

	IsOfGate  bool // as far as that is known: see [Origin.Consumer]
	CanReopen bool // its gate has given the message up, and a replay reopens the record

	IsSpared bool // its replay ignores the watermark of its handler: see [Spared]

	Label datasubject.Label // only from TakeMark
}

// IsMarked reports whether the letter waits for a consumer. An obstacle that has come since does not end its mark.
func (r Review) IsMarked() bool { return !r.Mark.At.IsZero() && r.HandledAt.IsZero() }

// Reviews are the letters of one key.
type Reviews []Review

// IsReplaying reports whether a handler may be running for one of the letters.
func (all Reviews) IsReplaying(now time.Time) bool {
	return slices.ContainsFunc(all, func(r Review) bool { return r.IsMarked() && r.Mark.IsHeld(now) })
}

// versionPrefix is no hexadecimal digit, so it tells a version from the marks of other records.
const versionPrefix = "L"

// Version changes whenever a letter comes, fails again, is handled, or gets or loses a mark. The failures of a message that its
// broker still delivers don't count.
func (all Reviews) Version() string {
	texts := []string{"countersign/letters-seen/v1"}
	for _, r := range all {
		texts = append(texts, r.ID, string(r.Obstacle), strconv.FormatBool(r.IsMarked()))
		if !r.Provisional {
			texts = append(texts, strconv.FormatInt(r.KeptAt.UnixMicro(), 10), r.Reason)
		}
	}
	return versionPrefix + digest.Of(texts...)[:7]
}

// IsVersion reports whether a text is a result of [Reviews.Version].
func IsVersion(seen string) bool { return strings.HasPrefix(seen, versionPrefix) }

// A Decision is what an operator wants for the letters of a key.
type Decision struct {
	Key  string
	Seen string // the Version of the letters; empty is any
	By   Operator
}

// A Result is the end of a replay. Exactly one of its first four fields is set.
type Result struct {
	HandledAs string   // the id of the message's answer, or its key at a gate
	Failure   string   // the handler's error, redacted
	Obstacle  Obstacle // why the handler did not run
	Undecoded string   // why the source has made no message of the letter, redacted

	ErrorText string            // of a Failure, or empty: see [Content]
	Label     datasubject.Label // of a Failure: as in [Letter]

	IsOfGate bool
	HasMoved bool // after a Failure, the gate has stored the letter under another key, so this one is deleted
}

// An Obstacle says why a letter can't be marked or replayed, or why its mark can't be withdrawn. Users see its values.
type Obstacle string

// The obstacles.
const (
	Changed        Obstacle = "changed"
	NoLetter       Obstacle = "no_letter"
	Handled        Obstacle = "handled"
	InDoubt        Obstacle = "in_doubt"
	GivenUp        Obstacle = "given_up"
	Incomplete     Obstacle = "incomplete"
	StillDelivered Obstacle = "still_delivered"
	Malformed      Obstacle = "malformed"
	Conflict       Obstacle = "conflict"
	RetentionGap   Obstacle = "retention_gap"
	Marked         Obstacle = "marked"
	NotMarked      Obstacle = "not_marked"
	Running        Obstacle = "running"
)

var causes = map[Obstacle]string{
	Changed:        "it has changed",
	NoLetter:       "the store has no dead letter of it",
	Handled:        "its message was handled already",
	InDoubt:        "nobody knows yet whether its call has happened",
	GivenUp:        "its gate has given the message up for good",
	Incomplete:     "its body is not completely stored, so its broker still has it",
	StillDelivered: "its broker has delivered it within the last hour, and will do so again",
	Malformed:      "the message is malformed",
	Conflict:       "its key belongs to another message",
	RetentionGap:   "it is older than the answers that are kept, so it may have been handled",
	Marked:         "it is marked for replay already",
	NotMarked:      "it is not marked for replay",
	Running:        "a consumer is replaying it right now",
}

// Cause returns the obstacle as a clause that can follow "because".
func (o Obstacle) Cause() string { return causes[o] }
