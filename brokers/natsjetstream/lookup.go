package natsjetstream

import (
	"bytes"
	"context"
	"errors"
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
