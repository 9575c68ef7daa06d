package natsjetstream

import (
	"bytes"
	"context"
	"errors"
	"math"
	"regexp"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/timer"
	"github.com/countersign/countersign/relay"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const (
	longestLookup = 5 * time.Second
	lookupShare   = 4 // a look-up takes at most this fraction of the time that its publication has

	// clockTolerance is how far the server's clock may be behind that of the database.
	clockTolerance = 2 * time.Second

	denialWait  = 250 * time.Millisecond // after it, a look-up checks whether the server has denied its request
	denialPause = 10 * time.Minute       // without look-ups, so that neither the relay waits nor the server's log fills
)

// A streamReader is the part of [jetstream.JetStream] that a look-up needs.
type streamReader interface {
	Stream(ctx context.Context, name string) (jetstream.Stream, error)
	StreamNameBySubject(ctx context.Context, subject string) (string, error)
	Conn() *nats.Conn
}

// A lookup finds publications that are too old for their stream's duplicate window.
//
// It may miss one, and then the consumer drops the repetition. It must never find one wrongly, because that message would be lost.
// So every error counts as a miss, and a hit is a message that the stream has just returned.
//
// It only reads single messages. A consumer would be faster, but it needs more rights, a work queue refuses it, and on a stream
// with interest retention it would decide which messages are kept.
type lookup struct {
	js       streamReader
	scanner  *scanner
	deniedAt atomic.Pointer[time.Time]
}

// newLookup returns nil if js can only publish.
func newLookup(js jetstream.Publisher) *lookup {
	reader, canRead := js.(streamReader)
	if !canRead {
		return nil
	}
	return &lookup{js: reader, scanner: newScanner()}
}

// isPublished reports whether a stream certainly has the publication, with the subject and the data of wanted.
func (l *lookup) isPublished(ctx context.Context, wanted *nats.Msg, pub relay.Publication) bool {
	if deniedAt := l.deniedAt.Load(); deniedAt != nil && time.Since(*deniedAt) < denialPause {
		return false
	}
	limit := longestLookup
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/lookupShare)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()

	// The server does not answer a request that it denies. It only reports an error to the connection.
	before := l.js.Conn().LastError()
	stopIfDenied := func() {
		if err := l.js.Conn().LastError(); isDeniedRead(err) && !errors.Is(err, before) {
			l.deniedAt.Store(new(time.Now()))
			cancel()
		}
	}
	defer timer.AfterFunc(denialWait, stopIfDenied).Stop()

	isFound, err := l.search(ctx, wanted, pub)
	if errors.Is(err, context.DeadlineExceeded) {
		stopIfDenied()
	}
	return isFound
}

// isDeniedRead tells a look-up's denied request from those of the connection's other users. Only the text has the subject.
func isDeniedRead(err error) bool {
	return errors.Is(err, nats.ErrPermissionViolation) && readSubjects.MatchString(err.Error())
}

var readSubjects = regexp.MustCompile(`\.(STREAM\.(NAMES|INFO|MSG\.GET)|DIRECT\.GET)`)

func (l *lookup) search(ctx context.Context, wanted *nats.Msg, pub relay.Publication) (isFound bool, err error) {
	subject := wanted.Subject
	name, err := l.js.StreamNameBySubject(ctx, subject)
	if err != nil {
		return false, err
	}
	stream, err := l.js.Stream(ctx, name)
	if err != nil {
		return false, err
	}
	config := stream.CachedInfo().Config
	if time.Since(pub.CommittedAt).Abs() < config.Duplicates/2 { // the server drops the repetition by itself
		return false, nil
	}
	if config.SubjectTransform != nil {
		subject = ">"
	}
	// An earlier message can have had the same id, if retention has deleted it from the outbox since.
	since := pub.CommittedAt.Add(-clockTolerance)
	dueAt := since
	if timerAt := pub.Effect.NotBefore.Add(-clockTolerance); timerAt.After(since) {
		dueAt = timerAt
	}
	sequence, err := l.scanner.find(ctx, target{stream: stream, subject: subject, id: pub.ID, since: since, dueAt: dueAt})
	if sequence == 0 {
		return false, err
	}
	msg, err := stream.GetMsg(ctx, sequence)
	if err != nil {
		return false, err
	}
	return msg.Header.Get(jetstream.MsgIDHeader) == pub.ID && !msg.Time.Before(since) && bytes.Equal(msg.Data, wanted.Data), nil
}

const (
	scanLength = 10_000 // messages, in each of the two places where a scan looks

	// All scans of a publisher together read for at most scanTime in each scanPeriod.
	scanTime   = 5 * time.Second
	scanPeriod = time.Minute
)

var errNoScanTime = errors.New("natsjetstream: the look-ups have used up their time")

// A scanner finds messages by their id. JetStream has no index of ids, so it reads one message after another.
//
// After a crash, thousands of publications are looked up in the same part of a stream. So scans take turns, and remember for a period
// what they have read. That can be out of date, so the caller must read a message again before it relies on it.
type scanner struct {
	turn chan struct{} // has a value during a scan, which owns the other fields

	periodBegan time.Time
	spent       time.Duration // on reads that were answered: an outage must not use up the time of the look-ups after it
	subjects    map[subjectOfStream]*readMessages
}

type subjectOfStream struct{ stream, subject string }

// readMessages are what scans have read on one subject.
type readMessages struct {
	firstFrom map[uint64]envelope // the first message at a sequence or after it
	byID      map[string]envelope // the last message with an id
}

// An envelope is what a scanner keeps of a message.
type envelope struct {
	sequence uint64
	storedAt time.Time
}

// A target is what a scan looks for.
type target struct {
	stream  jetstream.Stream
	subject string
	id      string
	since   time.Time // earlier messages don't count
	dueAt   time.Time // it was probably published soon after this
}

func newScanner() *scanner { return &scanner{turn: make(chan struct{}, 1)} }

// find returns the sequence of a message, or 0.
//
// It looks in two places. A relay that keeps up has published the message soon after it was due. One that has died during a backlog
// has published it much later, and left it near the end of the stream.
func (s *scanner) find(ctx context.Context, t target) (uint64, error) {
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	run := scan{scanner: s, target: t, readMessages: s.readOn(t)}
	if found := run.found(); found != 0 {
		return found, nil
	}
	state := t.stream.CachedInfo().State
	first, err := run.findStart(ctx, max(state.FirstSeq, 1), state.LastSeq+1)
	if err != nil {
		return 0, err
	}
	next, err := run.readFrom(ctx, first, state.LastSeq)
	if err == nil {
		nearEnd := state.LastSeq - min(state.LastSeq, scanLength) + 1
		_, err = run.readFrom(ctx, max(next, nearEnd), state.LastSeq)
	}
	return run.found(), err
}

// readOn returns what was read on the target's subject in this period.
func (s *scanner) readOn(t target) *readMessages {
	if time.Since(s.periodBegan) > scanPeriod {
		s.periodBegan = time.Now()
		s.spent = 0
		s.subjects = map[subjectOfStream]*readMessages{}
	}
	key := subjectOfStream{t.stream.CachedInfo().Config.Name, t.subject}
	if s.subjects[key] == nil {
		s.subjects[key] = &readMessages{firstFrom: map[uint64]envelope{}, byID: map[string]envelope{}}
	}
	return s.subjects[key]
}

// A scan is one call of [scanner.find].
type scan struct {
	*scanner
	*readMessages
	target
}

// found returns the target's sequence if it was read, or 0.
func (s scan) found() uint64 {
	if e := s.byID[s.id]; !e.storedAt.Before(s.since) {
		return e.sequence
	}
	return 0
}

// findStart returns the first sequence of a message that was stored when the target was due or later, or end. It is a binary search.
func (s scan) findStart(ctx context.Context, begin, end uint64) (uint64, error) {
	for begin < end {
		middle := begin + (end-begin)/2
		e, err := s.read(ctx, middle)
		if err != nil {
			return 0, err
		}
		if e != endOfStream && e.storedAt.Before(s.dueAt) {
			begin = e.sequence + 1
		} else {
			end = middle
		}
	}
	return begin, nil
}

// readFrom reads until it has the target, up to scanLength messages, and returns the first sequence that it has left out.
func (s scan) readFrom(ctx context.Context, next, last uint64) (uint64, error) {
	for n := 0; n < scanLength && next <= last && s.found() == 0; n++ {
		e, err := s.read(ctx, next)
		if err != nil {
			return 0, err
		}
		next = e.sequence + 1
	}
	return next, nil
}

// endOfStream stands for a message after all others.
var endOfStream = envelope{sequence: math.MaxInt64}

// read returns the subject's first message at a sequence or after it.
func (s scan) read(ctx context.Context, from uint64) (envelope, error) {
	if e, isRead := s.firstFrom[from]; isRead {
		return e, nil
	}
	if s.spent >= scanTime {
		return envelope{}, errNoScanTime
	}
	began := time.Now()
	msg, err := s.stream.GetMsg(ctx, from, jetstream.WithGetMsgSubject(s.subject))
	if err != nil && !errors.Is(err, jetstream.ErrMsgNotFound) {
		return envelope{}, err
	}
	s.spent += time.Since(began)
	if err != nil {
		return endOfStream, nil
	}
	e := envelope{sequence: msg.Sequence, storedAt: msg.Time}
	s.firstFrom[from] = e
	if id := msg.Header.Get(jetstream.MsgIDHeader); e.sequence > s.byID[id].sequence {
		s.byID[id] = e
	}
	return e, nil
}
