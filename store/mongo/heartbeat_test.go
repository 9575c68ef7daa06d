package mongo_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A pod is a store on a client of its own, which calls a function before each command. Its test fails if it sends a retryable write
// without waiting for a majority, because the next transaction of that session could conflict with it.
// It also fails for a pipeline of more than 50 stages.
type pod struct {
	*mongo.Store
	before atomic.Pointer[func(*event.CommandStartedEvent)]
}

func (p *pod) onCommand(f func(*event.CommandStartedEvent)) { p.before.Store(&f) }

func newPod(t *testing.T, uri string, o mongo.Options, with ...func(*options.ClientOptions)) *pod {
	t.Helper()
	p := &pod{}
	p.onCommand(func(*event.CommandStartedEvent) {})
	var weakWrite, longPipeline atomic.Value
	t.Cleanup(func() { assert.Nil(t, longPipeline.Load(), "a pipeline that small Atlas clusters refuse") })
	t.Cleanup(func() { assert.Nil(t, weakWrite.Load(), "a retryable write with w: 1") })
	monitor := &event.CommandMonitor{Started: func(_ context.Context, e *event.CommandStartedEvent) {
		if isWeakRetryableWrite(e.Command) {
			weakWrite.Store(e.Command.String())
		}
		if !e.Command.Lookup("pipeline", "50").IsZero() {
			longPipeline.Store(e.Command.String())
		}
		(*p.before.Load())(e)
	}}
	client := callersClient(t, uri, append(with, func(o *options.ClientOptions) { o.SetMonitor(monitor) })...)
	require.NoError(t, mongo.Migrate(t.Context(), client, &o))
	var err error
	p.Store, err = mongo.New(t.Context(), client, &o)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, p.Close()) })
	return p
}

func isWeakRetryableWrite(command bson.Raw) bool {
	isRetryable := !command.Lookup("txnNumber").IsZero() && command.Lookup("autocommit").IsZero()
	nodes, _ := command.Lookup("writeConcern", "w").AsInt64OK()
	return isRetryable && nodes == 1
}

// podOptions returns those of a new database. Its requests wait for a lock for less time than the server keeps a transaction.
func podOptions(t *testing.T) mongo.Options {
	t.Helper()
	return mongo.Options{Database: serverDatabases(t).take(t), PollOnly: true, BusyTimeout: 40 * time.Second}
}

func (p *pod) lists() *driver.Collection {
	return p.Client().Database(p.Database().Name()).Collection(mongo.DefaultPrefix + "coordination")
}

// handleOrder answers one message with the name of its handler.
func handleOrder(ctx context.Context, s *mongo.Store, name string, body func()) (string, error) {
	return once.Do(ctx, s, once.Message{Handler: "order", ID: "1"}, func(context.Context, *mongo.Tx) (string, error) {
		body()
		return name, nil
	})
}

// freezeBeforeCommit lets a pod handle the order, and stops all its commands from the commit on. thaw returns its answer, if any.
func (p *pod) freezeBeforeCommit(t *testing.T) (thaw func() (answer string, runs int)) {
	t.Helper()
	var isFrozen atomic.Bool
	frozen, thawed, done := make(chan struct{}), make(chan struct{}), make(chan string, 1)
	p.onCommand(func(e *event.CommandStartedEvent) {
		if e.CommandName == "commitTransaction" && !isFrozen.Swap(true) {
			close(frozen)
		}
		if isFrozen.Load() {
			<-thawed
		}
	})
	runs := 0
	go func() {
		answer, _ := handleOrder(t.Context(), p.Store, "frozen", func() { runs++ })
		done <- answer
	}()
	<-frozen
	thaw = sync.OnceValues(func() (string, int) {
		close(thawed)
		answer := <-done
		return answer, runs
	})
	t.Cleanup(func() { _, _ = thaw() })
	return thaw
}

func TestTransactionOfAFrozenPodIsEnded(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	o := podOptions(t)
	frozen, other := newPod(t, server(t), o), newPod(t, server(t), o)
	// Neither the user's own transaction nor a list without sessions may lead to its end.
	own := ownCollection(t, other.Database())
	inside, usersSession := session(t, frozen.Store)
	require.NoError(t, usersSession.StartTransaction())
	require.NoError(t, errorOf(frozen.Database().Collection(own.Name()).InsertOne(inside, bson.M{})))
	require.NoError(t, errorOf(other.lists().InsertOne(t.Context(), bson.M{"_id": "empty", "user": "[]", "at": time.Unix(0, 0), "sessions": bson.A{}})))
	thaw := frozen.freezeBeforeCommit(t)

	answer, err := handleOrder(t.Context(), other.Store, "other", func() {})
	require.NoError(t, err)
	assert.Equal(t, "other", answer)

	answer, runs := thaw()
	assert.Equal(t, "other", answer)
	assert.Equal(t, 1, runs, "its commit was sent, so it may have committed")
	require.NoError(t, usersSession.CommitTransaction(inside))
	assert.Zero(t, countDocuments(t, other.lists(), bson.M{"_id": "empty"}))
}

// awaitJudgements returns when a pod has looked for silent lists so often.
func (p *pod) awaitJudgements(times int64) {
	var seen atomic.Int64
	enough := make(chan struct{})
	p.onCommand(func(e *event.CommandStartedEvent) {
		if e.CommandName == "find" && bytes.Contains(e.Command, []byte("coordination")) && seen.Add(1) == times {
			close(enough)
		}
	})
	<-enough
}

func TestSlowHandlerKeepsItsTransaction(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	o := podOptions(t)
	slow, err := mongo.Open(t.Context(), server(t)+"&maxPoolSize=1", &o)
	require.NoError(t, err)
	defer func() { assert.NoError(t, slow.Close()) }()
	other := newPod(t, server(t), o)
	var second sync.WaitGroup
	defer second.Wait()
	runs := 0
	answer, err := handleOrder(t.Context(), slow, "slow", func() {
		runs++
		second.Go(func() { assert.NoError(t, errorOf(handleOrder(t.Context(), other.Store, "other", func() {}))) })
		// Another command takes the only connection of the pool.
		blocked, unblock := context.WithCancel(t.Context())
		defer unblock()
		second.Go(func() {
			_ = slow.Client().Database("admin").RunCommand(blocked, bson.D{{Key: "sleep", Value: 1}, {Key: "secs", Value: 30}, {Key: "lock", Value: "none"}}).Err()
		})
		other.awaitJudgements(3)
	})
	require.NoError(t, err)
	assert.Equal(t, "slow", answer)
	assert.Equal(t, 1, runs)
}

func TestListOfSessionsExistsOnlyWithTheHeartbeat(t *testing.T) {
	t.Parallel()
	o := podOptions(t)
	beating := newPod(t, server(t), o)
	o.NoHeartbeat = true
	silent := newPod(t, server(t), o)
	require.NoError(t, errorOf(handleOrder(t.Context(), silent.Store, "", func() {})))
	assert.Zero(t, countDocuments(t, silent.lists(), bson.M{}))
	require.NoError(t, errorOf(handleOrder(t.Context(), beating.Store, "", func() {})))
	assert.Equal(t, 1, countDocuments(t, silent.lists(), bson.M{"sessions.0": bson.M{"$exists": true}}))
	require.NoError(t, beating.Close())
	backendtest.Await(t, "the deletion of the list", func() bool { return countDocuments(t, silent.lists(), bson.M{}) == 0 })
}

func TestRefusedHeartbeatIsLoggedOnce(t *testing.T) {
	tier.Slow(t)
	var log strings.Builder
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	p := newNamedPod(t)
	const lacksRight = 13
	p.failHeartbeats(t, "alwaysOn", lacksRight)
	var beats atomic.Int64
	p.onCommand(func(e *event.CommandStartedEvent) {
		if e.CommandName == "update" {
			beats.Add(1)
		}
	})
	require.NoError(t, errorOf(handleOrder(t.Context(), p.Store, "", func() {})))
	backendtest.Await(t, "two refused beats", func() bool { return beats.Load() > 2 })
	assert.Contains(t, log.String(), "role readWrite")
	assert.Equal(t, 1, strings.Count(log.String(), "refuses to list or end sessions"), log.String())
}

func TestStrictStableAPIIsNamedInTheWarning(t *testing.T) {
	tier.Slow(t)
	var log strings.Builder
	defer slog.SetDefault(slog.Default())
	slog.SetDefault(slog.New(slog.NewTextHandler(&log, nil)))
	var attempts atomic.Int64
	s := made(t, withoutNotices, func(o *options.ClientOptions) {
		o.SetServerAPIOptions(options.ServerAPI(options.ServerAPIVersion1).SetStrict(true))
		o.SetMonitor(&event.CommandMonitor{Failed: func(context.Context, *event.CommandFailedEvent) { attempts.Add(1) }})
	})
	require.NoError(t, errorOf(handleOrder(t.Context(), s, "", func() {})))
	backendtest.Await(t, "a second beat", func() bool { return attempts.Load() > 1 })
	assert.Contains(t, log.String(), "strict Stable API")
	assert.NotContains(t, log.String(), "role")
}

// The lists get old while there is no primary. That ends no transaction on the new one, and a pod that freezes there is still noticed.
func TestClusterFailoverIsNobodysSilence(t *testing.T) {
	t.Parallel()
	set := clusters.StartReplicaSet(t)
	for _, node := range set.Nodes() {
		node.Run("setParameter", 1, bson.M{"transactionLifetimeLimitSeconds": 60})
	}
	o := mongo.Options{Database: openOnCluster(t, set.URI()).Database().Name(), PollOnly: true, BusyTimeout: 40 * time.Second}
	live, other := newPod(t, set.URI(), o), newPod(t, set.URI(), o)
	var kills atomic.Int64
	for _, p := range []*pod{live, other} {
		require.NoError(t, p.InTx(t.Context(), func(context.Context, *mongo.Tx) error { return nil }))
	}
	other.awaitJudgements(1)
	countKills := func(e *event.CommandStartedEvent) {
		if e.CommandName == "killSessions" {
			kills.Add(1)
		}
	}
	live.onCommand(countKills)
	other.onCommand(countKills)

	old := set.AwaitHealthy()
	old.Freeze()
	time.Sleep(6 * time.Second) // the outage must be longer than a silence
	old.Crash()
	set.ElectOther(old)
	live.awaitJudgements(2)
	assert.Zero(t, kills.Load())

	live.freezeBeforeCommit(t)
	answer, err := handleOrder(t.Context(), other.Store, "other", func() {})
	require.NoError(t, err)
	assert.Equal(t, "other", answer)
}
