package mongo_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// useSessions runs so many transactions, which send nothing.
func (p *pod) useSessions(t *testing.T, n int) {
	t.Helper()
	for range n {
		assert.NoError(t, p.InTx(t.Context(), func(context.Context, *mongo.Tx) error { return nil }))
	}
}

// listedSessions returns the ids on the server's lists.
func (p *pod) listedSessions(t *testing.T) map[string]bool {
	t.Helper()
	cursor, err := p.lists().Find(t.Context(), bson.M{})
	require.NoError(t, err)
	var lists []struct{ Sessions []bson.Raw }
	require.NoError(t, cursor.All(t.Context(), &lists))
	ids := map[string]bool{}
	for _, list := range lists {
		for _, id := range list.Sessions {
			ids[string(id)] = true
		}
	}
	return ids
}

// requireUserGetsNone empties the driver's pool of sessions, and then checks that these are none of some ids.
func (p *pod) requireUserGetsNone(t *testing.T, ids func() map[string]bool) {
	t.Helper()
	var own []*driver.Session
	for range 200 {
		session, err := p.Client().StartSession()
		require.NoError(t, err)
		defer session.EndSession(t.Context())
		own = append(own, session)
	}
	forbidden := ids()
	for _, session := range own {
		require.False(t, forbidden[string(session.ID())], "other stores can kill a session of the user's")
	}
}

// failHeartbeats lets the updates and deletions of a pod fail, whose client has the test's name.
func (p *pod) failHeartbeats(t *testing.T, mode any, code int) {
	t.Helper()
	fail(t, p.Store, mode, bson.D{
		{Key: "failCommands", Value: bson.A{"update", "delete"}}, {Key: "errorCode", Value: code}, {Key: "appName", Value: t.Name()},
	})
}

func newNamedPod(t *testing.T) *pod {
	t.Helper()
	return newPod(t, server(t), podOptions(t), func(o *options.ClientOptions) { o.SetAppName(t.Name()) })
}

const codeInterrupted = 11601

func TestUserNeverGetsAListedSession(t *testing.T) {
	t.Parallel()
	p := newNamedPod(t)
	var callers sync.WaitGroup
	defer callers.Wait()
	for range 20 {
		for range 4 {
			callers.Go(func() { p.useSessions(t, 10) })
		}
		p.requireUserGetsNone(t, func() map[string]bool { return p.listedSessions(t) })
		callers.Wait()
	}
	backendtest.Await(t, "a short list", func() bool {
		n := len(p.listedSessions(t))
		return n > 0 && n < 100
	})
}

func TestSessionsOfAListThatStaysAreNeverGivenBack(t *testing.T) {
	p := newNamedPod(t)
	p.useSessions(t, 1)
	backendtest.Await(t, "the list", func() bool { return len(p.listedSessions(t)) > 0 })
	p.failHeartbeats(t, "alwaysOn", codeInterrupted)
	p.useSessions(t, 500)
	assert.Less(t, p.Client().NumberSessionsInProgress(), 200)
	require.NoError(t, p.Close())
	p.requireUserGetsNone(t, func() map[string]bool { return p.listedSessions(t) })
}

// A failed beat neither pauses the heartbeat, nor lets the user get a session that another store may be about to kill.
func TestHeartbeatGoesOnAfterAnInterruptedBeat(t *testing.T) {
	tier.Slow(t)
	p := newNamedPod(t)
	p.useSessions(t, 1)
	backendtest.Await(t, "the list", func() bool { return len(p.listedSessions(t)) > 0 })
	old := p.listedSessions(t)
	p.failHeartbeats(t, times(1), codeInterrupted)
	var beats atomic.Int64
	p.onCommand(func(e *event.CommandStartedEvent) {
		if e.CommandName == "update" {
			beats.Add(1)
		}
	})
	backendtest.Await(t, "further beats", func() bool { return beats.Load() >= 2 })
	p.useSessions(t, 100)
	require.NoError(t, p.Close())
	p.requireUserGetsNone(t, func() map[string]bool { return old })
}

func TestWhatAHandlerKeepsJoinsNoOtherTransaction(t *testing.T) {
	t.Parallel()
	s := made(t, nil, nil)
	own := ownCollection(t, s.Database())
	require.NoError(t, errorOf(own.InsertMany(t.Context(), []bson.M{{}, {}, {}})))
	for _, ending := range []error{nil, assert.AnError} {
		var kept context.Context
		var cursor *driver.Cursor
		require.ErrorIs(t, s.InTx(t.Context(), func(ctx context.Context, _ *mongo.Tx) (err error) {
			kept = driver.NewSessionContext(t.Context(), driver.SessionFromContext(ctx))
			if cursor, err = own.Find(ctx, bson.M{}, options.Find().SetBatchSize(1)); err != nil {
				return err
			}
			return ending
		}), ending)
		require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, _ *mongo.Tx) error {
			assert.Error(t, errorOf(own.InsertOne(kept, bson.M{"late": true})))
			assert.Error(t, cursor.All(t.Context(), new([]bson.M)))
			assert.Error(t, errorOf(own.InsertOne(kept, bson.M{"late": true})))
			return errorOf(own.InsertOne(ctx, bson.M{}))
		}))
	}
	assert.Zero(t, countDocuments(t, own, bson.M{"late": true}))
}

func TestAbortThatMeetsAFullPoolIsRepeated(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	p := newPod(t, server(t), podOptions(t), func(o *options.ClientOptions) { o.SetMaxPoolSize(1) })
	own := ownCollection(t, p.Database())
	isFull, hasRoom := make(chan struct{}), make(chan struct{})
	var aborted atomic.Value
	p.onCommand(func(e *event.CommandStartedEvent) {
		switch e.CommandName {
		case "ping":
			close(isFull)
			<-hasRoom
		case "abortTransaction":
			aborted.Store(string(e.Command.Lookup("lsid").Document()))
		}
	})
	var ping sync.WaitGroup
	defer ping.Wait()
	var id string
	assert.ErrorIs(t, p.InTx(t.Context(), func(ctx context.Context, _ *mongo.Tx) error {
		if _, err := own.InsertOne(ctx, bson.M{"_id": 1}); err != nil {
			return err
		}
		id = string(driver.SessionFromContext(ctx).ID())
		ping.Go(func() { assert.NoError(t, p.Client().Ping(t.Context(), nil)) })
		<-isFull
		return assert.AnError
	}), assert.AnError)
	close(hasRoom)
	backendtest.Await(t, "the abort", func() bool { return aborted.Load() == id })
	require.NoError(t, errorOf(own.InsertOne(t.Context(), bson.M{"_id": 1})))
}
