package mongo

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A transaction of MongoDB belongs to a session, and not to a connection. So the server keeps the locks of a dead process for a minute.
// The stores end such transactions for each other:
//
//  1. Before a store uses a session for the first time, it adds that to a list on the server. The driver reuses its sessions, so this
//     seldom costs a command.
//  2. It writes its list again each second, with the server's time. A slow handler doesn't stop that.
//  3. It looks for lists that have fallen silent, and ends their sessions: see silent.go.
//
// To end a session only aborts its transaction, so a mistake loses nothing. A store that has been idle for a while deletes its list
// before it stops, because a shared client gives these sessions to the user too.
const (
	beatInterval = time.Second
	beatTimeout  = 2 * time.Second // for each command

	idleAfter       = time.Minute      // without a transaction or a wait for work
	sessionLifetime = 30 * time.Minute // after its last use; the server has forgotten it by then
	refusalPause    = time.Minute      // before a command is tried again that the server has refused
)

// A heartbeat lists the sessions of a store. A nil one does nothing. It is safe for concurrent use.
type heartbeat struct {
	store *Store
	id    string
	// spareOptions are for a client with one connection of its own, or nil. In the store's pool, a beat would wait behind requests.
	spareOptions *options.ClientOptions

	ctx    context.Context // ends when the store's client is disconnected
	cancel context.CancelFunc
	wake   chan struct{} // a session was added, or the store is done

	mu         sync.Mutex
	sessions   map[string]*listedSession // by id
	nextWrite  chan struct{}             // is closed after the write that has the latest sessions
	open       int                       // calls that may have a transaction
	usedAt     time.Time
	stopped    chan struct{} // is closed when the goroutine has ended; nil while there is none
	isClosing  bool
	hasRefusal bool // one was logged
}

// A listedSession is one that the store has begun a transaction in.
type listedSession struct {
	usedAt  time.Time
	written chan struct{} // is closed after the first attempt to write it
}

func newHeartbeat(s *Store, spareOptions *options.ClientOptions) *heartbeat {
	if s.options.NoHeartbeat {
		return nil
	}
	h := &heartbeat{store: s, id: rand.Text(), spareOptions: spareOptions, wake: make(chan struct{}, 1), nextWrite: make(chan struct{})}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// enter begins a call that may have transactions. The heartbeat goes on until leave, however long that takes.
func (h *heartbeat) enter() {
	if h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.open++
	}
}

func (h *heartbeat) leave() {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.open--
	h.usedAt = time.Now()
	if h.isClosing && h.open == 0 {
		h.signal()
	}
}

// keepWatching is for a process that only waits for work. Its user's own writes can wait for a dead one's locks too.
func (h *heartbeat) keepWatching() {
	if h != nil {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.start()
	}
}

// list returns when a session is on the server's list. If that fails or takes too long, the transaction begins all the same.
func (h *heartbeat) list(ctx context.Context, session *mongo.Session) {
	if h == nil {
		return
	}
	written := h.add(string(session.ID()))
	select {
	case <-written:
		return
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, beatTimeout)
	defer cancel()
	select {
	case <-written:
	case <-ctx.Done():
	}
}

func (h *heartbeat) add(id string) (written <-chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.start()
	session := h.sessions[id]
	if session == nil {
		session = &listedSession{written: h.nextWrite}
		h.sessions[id] = session
		h.signal()
	}
	session.usedAt = h.usedAt
	return session.written
}

// start notes a use, and starts the goroutine if there is none. It needs h.mu.
func (h *heartbeat) start() {
	h.usedAt = time.Now()
	if h.stopped == nil {
		h.sessions = map[string]*listedSession{}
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

// close lets the heartbeat end with the last call, and waits a moment for that. If the store's client is about to be disconnected, it
// ends in any case. The list then stays, and others end the transactions that are still open.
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
		switch {
		case h.ctx.Err() != nil:
			h.stop(func() bool { return true })
			return
		case h.forgetIfIdle():
			b.deleteOwnList()
			if h.stop(func() bool { return len(h.sessions) == 0 }) {
				return
			}
		case isTick:
			b.tick()
		default:
			_ = b.write(h.store.client)
		}
	}
}

// forgetIfIdle empties the list if the store needs no heartbeat any more, and reports whether it has.
func (h *heartbeat) forgetIfIdle() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	isIdle := h.open == 0 && (h.isClosing || time.Since(h.usedAt) >= idleAfter)
	if isIdle {
		clear(h.sessions)
	}
	return isIdle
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

// takeSessions returns the ids to write. Close written after the write.
func (h *heartbeat) takeSessions() (ids []bson.Raw, written chan struct{}) {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.sessions, func(_ string, session *listedSession) bool { return time.Since(session.usedAt) > sessionLifetime })
	ids = make([]bson.Raw, 0, len(h.sessions))
	for _, id := range slices.Sorted(maps.Keys(h.sessions)) { // an unchanged list stays out of the oplog
		ids = append(ids, bson.Raw(id))
	}
	written, h.nextWrite = h.nextWrite, make(chan struct{})
	return ids, written
}

// isRefusal reports whether the server won't carry a command out, as for a user without the right. It logs the first such error.
func (h *heartbeat) isRefusal(err error) bool {
	if errors.Is(err, mongo.ErrClientDisconnected) {
		h.cancel()
	}
	if _, isOfServer := errors.AsType[mongo.ServerError](err); !isOfServer || passing(err) || transient(err) || mongo.IsTimeout(err) || h.ctx.Err() != nil {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.hasRefusal {
		h.hasRefusal = true
		slog.Warn("mongo: the server refuses to list or end sessions, so the locks of a dead process remain until its transactionLifetimeLimitSeconds: "+
			"give the user the role readWrite, or set Options.NoHeartbeat", "error", err)
	}
	return true
}

// startSession returns a session that other stores end if this one falls silent.
func (s *Store) startSession(ctx context.Context) (*mongo.Session, error) {
	session, err := s.client.StartSession()
	if err == nil {
		s.heartbeat.list(ctx, session)
	}
	return session, err
}
