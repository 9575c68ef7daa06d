//go:build unix

package shards

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A routerDeath says at which command one of two routers dies, and what else is in the way.
type routerDeath struct {
	command      string
	isCarriedOut bool // the shards have got the command

	lostCommits int32 // by the other router afterwards, so that the commit stays unsettled for a while
	isStrict    bool  // the server refuses killSessions
	noHeartbeat bool
}

// Each message locks a document on each shard. The shards keep an orphaned transaction for longer than the test waits,
// so the messages only go on if the store ends it.
func (c cluster) testDeadRouter(t *testing.T) {
	c.setTransactionLifetime(t, time.Hour)
	sharded := c.newStore(t, "routers").Database().Name()
	c.zone(t, sharded)
	unsharded := open(t, c.URI(), c.name("routers_unsharded")).Database().Name()
	c.zone(t, unsharded)
	for name, death := range map[string]routerDeath{
		"during a write of the handler": {command: "update", isCarriedOut: true},
		"during a write of the store":   {command: "bulkWrite", isCarriedOut: true},
		"during the abort":              {command: "abortTransaction"},
		"before it passes the commit":   {command: "commitTransaction"},
		"after it has committed":        {command: "commitTransaction", isCarriedOut: true},
		"with an unsettled commit":      {command: "commitTransaction", lostCommits: 8},
		"without a heartbeat":           {command: "update", isCarriedOut: true, noHeartbeat: true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Run("sharded", func(t *testing.T) { c.testMessagesGoOn(t, sharded, death) })
			// Here only killSessions reaches the shards that have none of the store's records.
			t.Run("unsharded", func(t *testing.T) { c.testMessagesGoOn(t, unsharded, death) })
		})
	}
	t.Run("without killSessions", func(t *testing.T) {
		c.testMessagesGoOn(t, sharded, routerDeath{command: "update", isCarriedOut: true, isStrict: true})
	})
	t.Run("and comes back between two commands", func(t *testing.T) { c.testRestartedRouter(t, sharded) })
}

func (c cluster) testRestartedRouter(t *testing.T, database string) {
	ctx, cancel := context.WithTimeout(t.Context(), processes.Patience)
	defer cancel()
	router := c.Routers[1]
	s := open(t, router.URI(), database)
	restart := sync.OnceFunc(func() {
		router.Crash()
		router.Start()
		clusters.Await(t, "the router", func() bool { return s.Client().Ping(ctx, nil) == nil })
	})
	message := once.Message{Handler: handlerName, ID: t.Name(), PublishedNow: true}
	require.NoError(t, errorOf(once.Do(ctx, s, message, func(context.Context, *mongo.Tx) (bool, error) {
		restart() // the transaction has locked the message
		return true, nil
	})))
}

// setTransactionLifetime holds until the test ends.
func (c cluster) setTransactionLifetime(t *testing.T, lifetime time.Duration) {
	const parameter = "transactionLifetimeLimitSeconds"
	for _, set := range c.Sets {
		was := set.Primary.Run("setParameter", 1, bson.M{parameter: int(lifetime.Seconds())}).Lookup("was")
		t.Cleanup(func() { set.Primary.Run("setParameter", 1, bson.M{parameter: was}) })
	}
}

func (c cluster) testMessagesGoOn(t *testing.T, database string, death routerDeath) {
	ctx, cancel := context.WithTimeout(t.Context(), processes.Patience)
	defer cancel()
	doomed := newRouterProxy(t, c.Routers[0].Host)
	other := newRouterProxy(t, c.Routers[1].Host)
	s := openBehind(t, database, death, doomed, other)
	counters := s.Database().Collection(usersCollection)
	counterOn := func(shard int) bson.M { return bson.M{"_id": fmt.Sprint(t.Name(), shard), "p": c.firstKey(shard)} }
	for shard := range c.Shards {
		require.NoError(t, errorOf(counters.InsertOne(ctx, counterOn(shard))))
	}
	handle := func(number int, result error) error {
		message := once.Message{Handler: handlerName, ID: fmt.Sprint(t.Name(), number), PublishedNow: true}
		return errorOf(once.Do(ctx, s, message, func(ctx context.Context, _ *mongo.Tx) (bool, error) {
			for shard := range c.Shards {
				if _, err := counters.UpdateOne(ctx, counterOn(shard), bson.M{"$inc": bson.M{"count": 1}}); err != nil {
					return false, err
				}
			}
			return true, result
		}))
	}
	handled := 0
	failAndHandle := func() {
		errHandler := errors.New("the handler fails")
		require.ErrorIs(t, handle(handled, errHandler), errHandler)
		require.NoError(t, handle(handled, nil))
		handled++
	}

	doomed.dieAt(death.command, death.isCarriedOut, func() { other.commitsToLose.Store(death.lostCommits) })
	for doomed.diedAt.Load() == nil { // the driver picks a router at random
		failAndHandle()
	}
	t.Logf("the interrupted message was handled %v after the router's death", time.Since(*doomed.diedAt.Load()))
	failAndHandle()

	for shard := range c.Shards {
		var counter struct{ Count int }
		require.NoError(t, s.InTx(ctx, func(ctx context.Context, _ *mongo.Tx) error {
			return counters.FindOne(ctx, counterOn(shard)).Decode(&counter)
		}))
		assert.Equal(t, handled, counter.Count)
	}
}

func openBehind(t *testing.T, database string, death routerDeath, routers ...*routerProxy) *mongo.Store {
	o := options.Client().SetLocalThreshold(time.Hour).SetMonitor(mongo.Monitor(forbidKillOfUnsettledCommit(t)))
	for _, router := range routers {
		o.Hosts = append(o.Hosts, router.listener.Addr().String())
	}
	if death.isStrict {
		o.SetServerAPIOptions(options.ServerAPI(options.ServerAPIVersion1).SetStrict(true))
	}
	client, err := mongodriver.Connect(o)
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Disconnect(t.Context()) })
	storeOptions := &mongo.Options{Database: database, BusyTimeout: processes.Patience, NoHeartbeat: death.noHeartbeat}
	s, err := mongo.New(t.Context(), client, storeOptions)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	return s
}

// forbidKillOfUnsettledCommit fails the test if a session is killed alone while its last commit has no answer. A
// heartbeat kills a whole list.
func forbidKillOfUnsettledCommit(t *testing.T) *event.CommandMonitor {
	var sessionOfCommit, unsettled sync.Map
	settle := func(requestID int64) {
		if session, isCommit := sessionOfCommit.Load(requestID); isCommit {
			unsettled.Delete(session)
		}
	}
	return &event.CommandMonitor{
		Started: func(_ context.Context, e *event.CommandStartedEvent) {
			switch e.CommandName {
			case "commitTransaction":
				session := e.Command.Lookup("lsid").String()
				sessionOfCommit.Store(e.RequestID, session)
				unsettled.Store(session, true)
			case "killSessions":
				if killed, _ := e.Command.Lookup("killSessions").Array().Values(); len(killed) == 1 {
					_, isUnsettled := unsettled.Load(killed[0].String())
					assert.False(t, isUnsettled, "a session was killed while its commit was unsettled")
				}
			}
		},
		Succeeded: func(_ context.Context, e *event.CommandSucceededEvent) { settle(e.RequestID) },
		Failed: func(_ context.Context, e *event.CommandFailedEvent) {
			if strings.Contains(e.Failure.Error(), "NoSuchTransaction") {
				settle(e.RequestID)
			}
		},
	}
}

// A routerProxy stands before a router, and can die in its place. To the shards, a router whose client is gone for good
// looks like a dead one: it never ends the client's transactions.
type routerProxy struct {
	listener net.Listener
	alive    context.Context // closes all connections when it ends
	kill     context.CancelFunc

	plan          atomic.Pointer[deathPlan]
	diedAt        atomic.Pointer[time.Time]
	commitsToLose atomic.Int32
}

type deathPlan struct {
	command      string
	isCarriedOut bool
	before       func()
}

func newRouterProxy(t *testing.T, router string) *routerProxy {
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	p := &routerProxy{listener: listener}
	p.alive, p.kill = context.WithCancel(context.Background())
	t.Cleanup(p.die)
	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go p.serve(client, router)
		}
	}()
	return p
}

// dieAt lets the proxy die at the next command of a transaction that has this name.
func (p *routerProxy) dieAt(command string, isCarriedOut bool, before func()) {
	p.plan.Store(&deathPlan{command, isCarriedOut, before})
}

func (p *routerProxy) die() {
	if plan := p.plan.Swap(nil); plan != nil {
		plan.before()
	}
	p.diedAt.CompareAndSwap(nil, new(time.Now()))
	_ = p.listener.Close()
	p.kill()
}

func (p *routerProxy) serve(client net.Conn, host string) {
	defer func() { _ = client.Close() }()
	defer context.AfterFunc(p.alive, func() { _ = client.Close() })()
	router, err := new(net.Dialer).DialContext(p.alive, "tcp", host)
	if err != nil {
		return
	}
	defer func() { _ = router.Close() }()
	var isLastReply atomic.Bool
	go func() {
		for reply, err := readMessage(router); err == nil; reply, err = readMessage(router) {
			if isLastReply.Load() {
				p.die()
				return
			}
			_, _ = client.Write(reply) // after an error the next read fails too
		}
	}()
	for message, err := readMessage(client); err == nil; message, err = readMessage(client) {
		command := commandOf(message)
		if command == "commitTransaction" && p.commitsToLose.Add(-1) >= 0 {
			return
		}
		plan := p.plan.Load()
		if plan != nil && command == plan.command && strings.Contains(string(message), "autocommit") {
			if !plan.isCarriedOut {
				p.die()
				return
			}
			isLastReply.Store(true)
		}
		_, _ = router.Write(message) // after an error the client gets no reply
	}
}
