package mongo_test

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

func awaitStream(t *testing.T, s *mongo.Store) {
	t.Helper()
	backendtest.Await(t, "the change stream", func() bool { return mongo.Watching(s) })
}

// countStreams counts the change streams that a client opens.
func countStreams(streams *atomic.Int64) func(*options.ClientOptions) {
	return func(o *options.ClientOptions) {
		o.SetMonitor(&event.CommandMonitor{Started: func(_ context.Context, e *event.CommandStartedEvent) {
			if stage, err := e.Command.LookupErr("pipeline", "0", "$changeStream"); err == nil && stage.Type == bson.TypeEmbeddedDocument {
				streams.Add(1)
			}
		}})
	}
}

// Appends through another handle wake a reader that never polls.
func TestChangeStreamWakes(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, nil, nil)
	other, err := mongo.Open(t.Context(), server(t), &mongo.Options{Database: s.Database().Name(), BusyTimeout: patience})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, other.Close()) })
	reader := backendtest.NewReaderWithoutPolling(&s.Store)
	registered(t, other)
	for range 5 {
		came := reader.Start(t, orders, uint64(len(numbers(t, s))))
		awaitStream(t, s)
		backendtest.WriteUntilWoken(t, came, func() error { return errorOf(other.AppendEvents(t.Context(), appendOf(placed("a")))) })
	}
}

// There is one stream for all who wait, and Close ends it and them.
func TestCloseEndsTheChangeStream(t *testing.T) {
	t.Parallel()
	var streams atomic.Int64
	s := made(t, nil, countStreams(&streams))
	before := s.Client().NumberSessionsInProgress()
	var wg sync.WaitGroup
	for range 3 {
		wg.Go(func() {
			err := s.AwaitEvents(t.Context(), eventlog.AwaitEvents{Sequence: orders})
			assert.ErrorIs(t, err, store.ErrClosed)
		})
	}
	awaitStream(t, s)
	assert.EqualValues(t, 1, streams.Load())
	require.NoError(t, s.Close())
	wg.Wait()
	assert.False(t, mongo.Watching(s))
	assert.Eventually(t, func() bool { return s.Client().NumberSessionsInProgress() == before }, patience, time.Millisecond)
}

// Without change streams, those who wait look by themselves.
func TestWaitingWithoutAChangeStream(t *testing.T) {
	t.Parallel()
	s := made(t, nil, func(o *options.ClientOptions) {
		(&wire{send: func(command []byte) error {
			// The server refuses an unknown stage. A cut connection would clear the pool, and fail other calls too.
			if at := bytes.Index(command, []byte("$changeStream")); at >= 0 {
				copy(command[at:], "$unknownStage")
			}
			return nil
		}}).dial(o)
	})
	came := backendtest.NewReader(&s.Store).Start(t, orders, 0)
	registered(t, s)
	other, err := mongo.Open(t.Context(), server(t), &mongo.Options{Database: s.Database().Name(), BusyTimeout: patience})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, other.Close()) })
	_, err = other.AppendEvents(t.Context(), appendOf(placed("a")))
	require.NoError(t, err)
	require.NoError(t, <-came)
	assert.False(t, mongo.Watching(s))
}

// A stream that the server ends is opened again.
func TestLostChangeStreamIsOpenedAgain(t *testing.T) {
	tier.Slow(t)
	var streams atomic.Int64
	s := made(t, nil, countStreams(&streams))
	came := backendtest.NewReader(&s.Store).Start(t, orders, 0)
	registered(t, s)
	awaitStream(t, s)
	fail(t, s, times(1), bson.D{{Key: "failCommands", Value: bson.A{"getMore"}}, {Key: "errorCode", Value: 280}}) // its place in the oplog is gone
	backendtest.Await(t, "a second change stream", func() bool { return streams.Load() > 1 })
	awaitStream(t, s)
	_, err := s.AppendEvents(t.Context(), appendOf(placed("a")))
	require.NoError(t, err)
	require.NoError(t, <-came)
}

// With PollOnly, a store opens no change stream and writes no notices.
func TestPollOnly(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	var notifications atomic.Int64
	opts := &mongo.Options{Database: made(t, nil, nil).Database().Name(), BusyTimeout: patience, PollOnly: true}
	client := callersClient(t, server(t), (&wire{send: func(command []byte) error {
		if named(command, "$changeStream") || named(command, "notices") {
			notifications.Add(1)
		}
		return nil
	}}).dial)
	reader, err := mongo.New(t.Context(), client, opts)
	require.NoError(t, err)
	writer, err := mongo.New(t.Context(), client, opts)
	require.NoError(t, err)
	came := backendtest.NewReader(&reader.Store).Start(t, orders, 0)
	registered(t, writer)
	_, err = writer.AppendEvents(t.Context(), appendOf(placed("a")))
	require.NoError(t, err)
	require.NoError(t, <-came)
	require.NoError(t, writer.Close())
	require.NoError(t, reader.Close())
	assert.Zero(t, notifications.Load())
}
