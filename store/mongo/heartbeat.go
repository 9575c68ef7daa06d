package mongo

import (
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"
	"time"

	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A transaction of MongoDB belongs to a session, and not to a connection. So the server keeps the locks of a dead process for a minute.
// The stores end such transactions for each other:
//
//  1. Before a store uses a session, it adds that to a list on the server: see sessions.go.
//  2. It writes its list again each second, with the server's time. A slow handler doesn't stop that.
//  3. It looks for lists that have fallen silent, and ends their sessions: see silent.go.
//
// A listed session runs only a transaction of the store's, which can be repeated, so a mistake loses nothing. A store
// that has been idle for a while deletes its list, and stops.
const (
	beatInterval = time.Second
	beatTimeout  = 2 * time.Second // for each command

	idleAfter = time.Minute // without a transaction or a wait for work
)

// A heartbeat lists the sessions of a store. A nil one does nothing. It is safe for concurrent use.
type heartbeat struct {
	store *Store
	id    string
	// spareOptions are for a client with one connection of its own, or nil. In the store's pool, a beat would wait behind requests.
	spareOptions *options.ClientOptions

	ctx    context.Context // ends when the store's client is disconnected
	cancel context.CancelFunc
	wake   chan struct{} // the list has changed, or the store is done

	mu             sync.Mutex
	sessions       map[*mongo.Session]*listedSession
	unused         []*listedSession // the oldest first
	open           int              // listed sessions that are in use
	nextWrite      chan struct{}    // is closed after the write that has the latest sessions
	mustUnlist     bool             // the next write leaves out the used sessions, however few they are
	hasWriteFailed bool             // the last one
	usedAt         time.Time
	stopped        chan struct{} // is closed when the goroutine has ended; nil while there is none
	isClosing      bool

	logRefusal sync.Once
}

func newHeartbeat(s *Store, spareOptions *options.ClientOptions) *heartbeat {
	if s.options.NoHeartbeat {
		return nil
	}
	h := &heartbeat{store: s, id: rand.Text(), spareOptions: spareOptions, wake: make(chan struct{}, 1), nextWrite: make(chan struct{})}
	h.sessions = map[*mongo.Session]*listedSession{}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// keepWatching is for a process that only waits for work. Its user's own writes can wait for a dead one's locks too.
func (h *heartbeat) keepWatching() {
	if h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.start()
	}
}

// start notes a use, and starts the goroutine if there is none. It needs h.mu.
func (h *heartbeat) start() {
	h.usedAt = time.Now()
	if h.stopped == nil {
		h.stopped = make(chan struct{})
		go h.run(h.stopped)
	}
}

func (h *heartbeat) signal() {
	select {
	case h.wake <- struct{}{}:
	default:
	}
}

// close lets the heartbeat end with the last transaction, and waits a moment for that. If the store's client is about
// to be disconnected, it ends in any case. The list then stays, and others end the transactions that are still open.
func (h *heartbeat) close(isDisconnecting bool) {
	if h == nil {
		return
	}
	h.mu.Lock()
	h.isClosing = true
	stopped, isBusy := h.stopped, h.open > 0
	h.signal()
	h.mu.Unlock()
	if stopped != nil && !isBusy {
		select {
		case <-stopped:
		case <-time.After(lastPatience):
		}
	}
	if isDisconnecting || !isBusy {
		h.cancel()
	}
}

// run is the goroutine. Only it sends commands, so the writes of the list are in order.
func (h *heartbeat) run(stopped chan struct{}) {
	defer close(stopped)
	b := beater{heartbeat: h}
	defer b.disconnect()
	ticks := time.NewTicker(beatInterval)
	defer ticks.Stop()
	for {
		isTick := false
		select {
		case <-h.wake:
		case <-ticks.C:
			isTick = true
		case <-h.ctx.Done():
		}
		switch sessions, isIdle := h.retireIfIdle(); {
		case h.ctx.Err() != nil:
			h.stop(func() bool { return true })
			return
		case isIdle:
			b.deleteOwnList(sessions)
			if h.stop(func() bool { return len(h.sessions) == 0 }) {
				return
			}
		case isTick:
			b.tick()
		default:
			_ = b.write()
		}
	}
}

// retireIfIdle reports whether the store needs no heartbeat any more. It then returns all sessions, and no
// transaction gets one of them.
func (h *heartbeat) retireIfIdle() (sessions []*listedSession, isIdle bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.open > 0 || !h.isClosing && time.Since(h.usedAt) < idleAfter {
		return nil, false
	}
	h.unused = nil
	h.hasWriteFailed = false
	return slices.Collect(maps.Values(h.sessions)), true
}

// stop notes that the goroutine ends if a condition holds, for which it takes h.mu. It reports whether that is so.
func (h *heartbeat) stop(isDue func() bool) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !isDue() {
		return false
	}
	h.stopped = nil
	close(h.nextWrite)
	h.nextWrite = make(chan struct{})
	return true
}
