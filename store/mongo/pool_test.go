package mongo_test

import (
	"context"
	"net"
	"regexp"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// After a network error, the driver clears its pool and pauses it until the server has answered a heartbeat. The commands of other
// goroutines then fail without being sent: those that wait for a connection with no label at all, and those that come later with
// the label TransientTransactionError, even if they repeat a commit.

// waitingPool has one connection, which a ping takes and loses while another command waits for it.
type waitingPool struct {
	isArmed   atomic.Bool
	pingSent  chan struct{}
	isWaiting chan struct{}
}

func (p *waitingPool) configure(o *options.ClientOptions) {
	p.pingSent = make(chan struct{})
	p.isWaiting = make(chan struct{})
	w := &wire{send: func(command []byte) error {
		if !named(command, "ping") || !p.isArmed.CompareAndSwap(true, false) {
			return nil
		}
		p.pingSent <- struct{}{}
		<-p.isWaiting
		return errCut
	}}
	w.dial(o)
	o.SetMaxPoolSize(1)
	// The driver would repeat the first command of a transaction, though none of the later ones.
	o.SetRetryReads(false)
	o.SetRetryWrites(false)
}

// clearUnder calls send, and clears the pool while the first command of send waits.
func (p *waitingPool) clearUnder(t *testing.T, s *mongo.Store, send func() error) error {
	t.Helper()
	var wg sync.WaitGroup
	defer wg.Wait()
	p.isArmed.Store(true)
	wg.Go(func() { _ = s.Client().Ping(t.Context(), nil) })
	<-p.pingSent
	wg.Go(func() {
		awaitCheckOut()
		p.isWaiting <- struct{}{}
	})
	return send()
}

// awaitCheckOut returns when a goroutine waits in a pool. The driver has no event for that.
func awaitCheckOut() {
	waiting := regexp.MustCompile(`\[select\]:\n.*topology\.\(\*pool\)\.checkOut\(`)
	stacks := make([]byte, 1<<24)
	for !waiting.Match(stacks[:runtime.Stack(stacks, true)]) {
		runtime.Gosched()
	}
}

func TestCommandThatWaitsInAPoolThatIsCleared(t *testing.T) {
	var pool waitingPool
	s := made(t, withoutNotices, pool.configure, "a")
	own := s.Database().Collection("own")
	_, err := own.InsertOne(t.Context(), bson.D{})
	require.NoError(t, err)
	insert := func(ctx context.Context) error {
		_, err := own.InsertOne(ctx, bson.D{})
		return err
	}

	t.Run("a request is repeated", func(t *testing.T) {
		require.NoError(t, pool.clearUnder(t, s, func() error {
			_, err := s.CommitOwner(t.Context(), commitTo("a", 0))
			return err
		}))
	})
	t.Run("a body runs again", func(t *testing.T) {
		runs := 0
		require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, _ *mongo.Tx) error {
			if runs++; runs > 1 {
				return insert(ctx)
			}
			return pool.clearUnder(t, s, func() error { return insert(ctx) })
		}))
		assert.Equal(t, 2, runs)
	})
	t.Run("a handler runs again", func(t *testing.T) {
		runs := 0
		_, err := once.Do(t.Context(), s, once.Message{Handler: "sell", ID: "1"}, func(ctx context.Context, _ *mongo.Tx) (int, error) {
			if runs++; runs > 1 {
				return runs, insert(ctx)
			}
			return runs, pool.clearUnder(t, s, func() error { return insert(ctx) })
		})
		require.NoError(t, err)
		assert.Equal(t, 2, runs)
	})
	t.Run("Classify takes it for a lost connection", func(t *testing.T) {
		err := pool.clearUnder(t, s, func() error {
			return s.Database().RunCommand(t.Context(), bson.D{{Key: "count", Value: "own"}}).Err()
		})
		require.ErrorIs(t, mongo.Classify(err), countersign.ErrUnknownOutcome)
	})
}

// pausingPool loses the replies to a commit, and is paused when the store repeats the commit.
type pausingPool struct {
	store      *mongo.Store
	lostCount  atomic.Int32
	hasPaused  atomic.Bool
	wasRefused atomic.Bool
	heartbeats sync.RWMutex // locked while no new connection may be made
	isClearing atomic.Bool
}

// The driver repeats a commit once by itself.
const repliesToLose = 2

func (p *pausingPool) configure(o *options.ClientOptions) {
	w := &wire{
		send: func(command []byte) error {
			if named(command, "ping") && p.isClearing.Load() {
				return errCut
			}
			return nil
		},
		reply: func(command []byte) error {
			if named(command, "commitTransaction") && p.store != nil && p.lostCount.Add(1) <= repliesToLose {
				return errCut
			}
			return nil
		},
	}
	o.SetDialer(dialer(func(ctx context.Context, network, address string) (net.Conn, error) {
		if p.isClearing.Load() {
			return wireDialer{w}.DialContext(ctx, network, address)
		}
		p.heartbeats.RLock()
		defer p.heartbeats.RUnlock()
		return wireDialer{w}.DialContext(ctx, network, address)
	}))
	o.SetPoolMonitor(&event.PoolMonitor{Event: p.observe})
}

func (p *pausingPool) observe(e *event.PoolEvent) {
	switch {
	case e.Type == event.ConnectionCheckOutStarted && p.lostCount.Load() == repliesToLose && p.hasPaused.CompareAndSwap(false, true):
		// The repetition has chosen its server, and has not yet looked at the pool.
		p.heartbeats.Lock()
		p.isClearing.Store(true)
		_ = p.store.Client().Ping(context.Background(), nil)
	case e.Type == event.ConnectionPoolCleared:
		p.isClearing.Store(false)
	case e.Type == event.ConnectionCheckOutFailed && p.hasPaused.Load() && p.wasRefused.CompareAndSwap(false, true):
		p.heartbeats.Unlock()
	}
}

func TestCommitThatIsRepeatedInAPausedPool(t *testing.T) {
	t.Parallel()
	var pool pausingPool
	s := made(t, withoutNotices, pool.configure)
	own := s.Database().Collection("own")
	_, err := own.InsertOne(t.Context(), bson.D{})
	require.NoError(t, err)
	pool.store = s

	require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, _ *mongo.Tx) error {
		_, err := own.InsertOne(ctx, bson.D{{Key: "sold", Value: true}})
		return err
	}))

	require.True(t, pool.wasRefused.Load(), "the pool must have refused the repetition")
	sales, err := own.CountDocuments(t.Context(), bson.D{{Key: "sold", Value: true}})
	require.NoError(t, err)
	assert.EqualValues(t, 1, sales)
}
