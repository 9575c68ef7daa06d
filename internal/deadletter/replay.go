package deadletter

import (
	"cmp"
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

// A Position says when a letter has its turn among those that are replayed.
type Position struct {
	SentAt  time.Time // of its message, or FirstAt if the broker has not told
	FirstAt time.Time // when it first became a dead letter
	KeptAt  time.Time
	Key     string
	Letter  string
}

// PositionOf returns the position of a letter. Each failed replay moves its KeptAt, which must not make it younger. So
// firstAt is when its delivery was first refused, or else when its gate received it. It is zero if neither is stored.
func PositionOf(h Head, firstAt time.Time) Position {
	if firstAt.IsZero() || firstAt.After(h.KeptAt) {
		firstAt = h.KeptAt
	}
	return Position{SentAt: cmp.Or(h.PublishedAt, firstAt), FirstAt: firstAt, KeptAt: h.KeptAt, Key: h.Key, Letter: h.ID}
}

// Compare sorts the oldest first. No two letters are equal, so all consumers agree on the order.
func (p Position) Compare(other Position) int {
	return cmp.Or(
		p.SentAt.Compare(other.SentAt), p.FirstAt.Compare(other.FirstAt), p.KeptAt.Compare(other.KeptAt),
		cmp.Compare(p.Key, other.Key), cmp.Compare(p.Letter, other.Letter),
	)
}

// namesPerTake is how many names of marks a consumer lists for each take, on average and at most.
const namesPerTake = 100

// A Worklist is what one consumer knows of its handler's marks. Marks are stored under hashes, so only a read of all of
// them finds the oldest. The consumer remembers the result, which keeps the cost of a replay linear:
//
//  1. It lists the names of the marks, reads those that are new, and adds each to the [Line] of its order key.
//  2. It tries only the first mark of each line, and reads that again before. It drops a mark that has ended, whatever
//     the result was. While a mark is leased or rests, its line waits. So consumers need not know of each other.
//  3. It lists the names again when it has no marks left, and when the list [Worklist.IsStale].
//
// A listing is no snapshot. While an operator marks letters in their order, it can have a later mark and miss an
// earlier one. So a mark is taken only after a second listing, which has all marks that were made before it.
//
// The zero value is empty. It is not safe for concurrent use.
type Worklist struct {
	Lines []*Line

	byName   map[string]*Entry
	byKey    map[string]*Line
	listedAt time.Time // zero while a listing is incomplete
	takes    int       // since then
}

// A Line has the marks of one order key, or one mark without such a key.
type Line struct {
	entries  []*Entry
	isSorted bool
}

// An Entry is a mark in a [Worklist].
type Entry struct {
	Name     string
	OrderKey string
	Position Position
	IsHeld   bool // when it was last read. Then it goes first, so that no other letter of its key runs beside it

	IsConfirmed bool // a second listing has had it
}

// IsStale reports whether to list the marks before the next take. With up to [namesPerTake] marks, that is always so.
func (w *Worklist) IsStale() bool {
	return w.takes*namesPerTake >= len(w.byName) || time.Since(w.listedAt) >= MarkPoll
}

// CountTake counts a request for a mark.
func (w *Worklist) CountTake() { w.takes++ }

// Update takes the names of all stored marks, and has the new ones read. read can leave some out.
func (w *Worklist) Update(names []string, read func(names []string) ([]Entry, error)) error {
	w.listedAt = time.Time{}
	known := make(map[string]*Entry, len(names))
	var unknown []string
	for _, name := range names {
		if e := w.byName[name]; e != nil {
			e.IsConfirmed = true
			known[name] = e
		} else {
			unknown = append(unknown, name)
		}
	}
	w.byName = known
	w.byKey = map[string]*Line{}
	w.Lines = slices.DeleteFunc(w.Lines, func(l *Line) bool {
		l.entries = slices.DeleteFunc(l.entries, func(e *Entry) bool { return known[e.Name] != e })
		if len(l.entries) > 0 && l.entries[0].OrderKey != "" {
			w.byKey[l.entries[0].OrderKey] = l
		}
		return len(l.entries) == 0
	})
	added, err := read(unknown)
	if err != nil {
		return err
	}
	slices.SortFunc(added, func(a, b Entry) int { return a.Position.Compare(b.Position) })
	for n := range added {
		w.add(&added[n])
	}
	w.listedAt, w.takes = time.Now(), 0
	return nil
}

// add leaves the line unsorted. Another consumer may have taken its first mark since that was read.
func (w *Worklist) add(e *Entry) {
	line := w.byKey[e.OrderKey]
	if line == nil {
		line = &Line{}
		w.Lines = append(w.Lines, line)
	}
	if e.OrderKey != "" {
		w.byKey[e.OrderKey] = line
	}
	line.entries = append(line.entries, e)
	line.isSorted = false
	w.byName[e.Name] = e
}

// Forget drops the first mark of a line, which has ended. If its letter is marked again, the mark is new.
func (w *Worklist) Forget(l *Line) {
	delete(w.byName, l.First().Name)
	l.Skip()
}

// First returns nil if the line is empty.
func (l *Line) First() *Entry {
	if len(l.entries) == 0 {
		return nil
	}
	return l.entries[0]
}

// Skip drops the first mark, which is for another sort of consumer. Listings don't add it again.
func (l *Line) Skip() { l.entries = l.entries[1:] }

// ConfirmFirst sorts the line, and reports whether its first mark has stayed the first. Call it after a read has
// shown that this mark is free.
func (l *Line) ConfirmFirst() bool {
	first := l.First()
	if l.isSorted && !first.IsHeld {
		return true
	}
	first.IsHeld = false
	slices.SortFunc(l.entries, func(a, b *Entry) int {
		switch {
		case a.IsHeld == b.IsHeld:
			return a.Position.Compare(b.Position)
		case a.IsHeld:
			return -1
		}
		return 1
	})
	l.isSorted = true
	return l.First() == first
}
