package mongo

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/store"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

const (
	lookAgain   = time.Second            // how often those who wait look, although a change stream wakes them
	lookAround  = 200 * time.Millisecond // and without one
	streamPause = time.Second            // before a change stream is opened again
)

// watching is the change stream of a store. There is one from the first time that somebody
// waits, until Close.
type watching struct {
	once sync.Once
	open atomic.Bool
}

// Watch implements [driver.Driver].
func (d database) Watch(ctx context.Context, heard func(string)) (time.Duration, error) {
	if err := d.s.enter(ctx); err != nil {
		return 0, err
	}
	defer d.s.calls.Leave()
	if ctx.Value(inBody{d.s}) != nil {
		return 0, store.ErrNestedTransaction
	}
	d.s.heartbeat.keepWatching()
	if d.s.options.PollOnly {
		return lookAround, nil
	}
	d.s.watching.once.Do(func() {
		if open := d.s.calls.EnterAgain(); open != nil {
			go d.s.watch(open, heard)
		}
	})
	if d.s.watching.open.Load() {
		return lookAgain, nil
	}
	return lookAround, nil
}

// watch passes on the notices of all processes, until the store is closed. If the server has no
// change streams, or one ends, it tries again.
func (s *Store) watch(ctx context.Context, heard func(string)) {
	defer s.calls.Leave()
	for wait := streamPause; ; wait = min(2*wait, time.Minute) {
		if s.follow(ctx, heard) {
			wait = streamPause
		}
		if !pause(ctx, wait) {
			return
		}
	}
}

// follow reads the change stream until it ends, and reports whether there was one.
func (s *Store) follow(ctx context.Context, heard func(string)) bool {
	changes := s.rows.Database().Collection(s.rows.Name(), options.Collection().SetReadConcern(readconcern.Majority()))
	stream, err := changes.Watch(ctx, mongo.Pipeline{
		{{Key: "$match", Value: bson.D{{Key: "documentKey._id", Value: bson.D{{Key: "$gte", Value: notices}, {Key: "$lt", Value: beyond(notices)}}}}}},
		{{Key: "$project", Value: bson.D{{Key: "documentKey", Value: 1}}}},
	}, options.ChangeStream().SetMaxAwaitTime(lookAgain))
	if err != nil {
		return false
	}
	defer func() {
		late, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastPatience)
		defer cancel()
		_ = stream.Close(late)
	}()
	s.watching.open.Store(true)
	defer func() {
		s.watching.open.Store(false)
		heard("") // nobody relies on it any more
	}()
	heard("") // what came before the stream
	for stream.Next(ctx) {
		var change struct {
			Key struct {
				ID string `bson:"_id"`
			} `bson:"documentKey"`
		}
		if stream.Decode(&change) == nil {
			text, _, _ := strings.Cut(strings.TrimPrefix(change.Key.ID, notices), "\x00")
			heard(text)
		}
	}
	return true
}
