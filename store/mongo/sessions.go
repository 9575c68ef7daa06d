package mongo

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

// A transaction of MongoDB belongs to a session, and not to a connection. So the server keeps the locks of a dead process for a minute.
// The stores end such transactions for each other:
//
//  1. Before a store uses a session, it adds that to a list on the server: see [listedSession].
//  2. It writes its list again each second, with the server's time. A slow handler doesn't stop that.
//  3. It looks for lists that have fallen silent, and ends their sessions: see [beater.endSilentSessions].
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

// The store keeps the sessions on a [heartbeat]'s list apart from the user's.
//
// Other stores can kill a listed session at any time, with all its queries and cursors. And EndSession puts a
// session's id into the driver's pool, from which the user's next operation takes it. So the invariant is that the
// store never ends a session whose id another store could still kill. Each session goes through these steps:
//
//  1. The store starts a batch of sessions and lists them. It does so before the last batch is used up, so that
//     transactions seldom wait for that write.
//  2. One transaction runs in the session. There is no second one, because a cursor or a session that a handler has
//     kept would join it.
//  3. The session is sealed, so that its commands fail like those of an ended session.
//  4. A later write leaves the session off the list, usually the write for the next batch. That write waits for a
//     majority, because a failover could otherwise bring the old list back.
//  5. The store ends the session. If the list may have been silent, it first waits for killGrace. If the store stops
//     and can't delete its list, it never ends the session, and the server forgets it.
//
// To end a session and take its id straight back would save the batches, but the driver can't do that atomically.
const (
	// A batch begins when minUnused sessions are left, and has sessionBatch sessions. Both numbers grow by one for
	// each open transaction, because a busier store needs more sessions while the list is being written.
	minUnused    = 8
	sessionBatch = 24

	// minUnlisted is how many used sessions are worth a change of the list. An unchanged list stays out of the oplog.
	minUnlisted = 16

	// killGrace is how long a kill or a lost write may still be on its way. Their senders give up after beatTimeout.
	killGrace = time.Minute
)

// A listedSession is the state of a session that is on the list, or is about to be.
type listedSession struct {
	session *mongo.Session
	written chan struct{} // is closed after the first attempt to list the session

	unlistAt    time.Time // from when the session may leave the list; zero until its transaction is over
	isAbandoned bool      // its transaction may still be open, so the session is never ended
	mayBeKilled bool      // it was on a list that another store may have found silent
}

// startSession returns a session for one transaction, which other stores kill if this store falls silent. If listing
// fails or takes too long, the transaction begins all the same. Pass the session to endSession or abandonSession.
func (s *Store) startSession(ctx context.Context) (*mongo.Session, error) {
	listed := s.heartbeat.takeSession()
	if listed == nil {
		return s.client.StartSession(sessionOptions)
	}
	select {
	case <-listed.written:
		return listed.session, nil
	default:
	}
	ctx, cancel := context.WithTimeout(ctx, beatTimeout)
	defer cancel()
	select {
	case <-listed.written:
	case <-ctx.Done():
	}
	return listed.session, nil
}

// endSession aborts the session's transaction if that is open, and makes later commands of the session fail.
func (s *Store) endSession(ctx context.Context, session *mongo.Session) {
	if session.TransactionRunning() {
		_ = session.AbortTransaction(ctx) // as in EndSession, which ignores the result
	}
	if !s.heartbeat.returnSession(session) {
		session.EndSession(ctx)
	}
}

// abandonSession gives up a session without aborting its transaction.
func (s *Store) abandonSession(session *mongo.Session) {
	h := s.heartbeat
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if listed := h.sessions[session]; listed != nil {
		listed.isAbandoned = true
		h.finish(listed, settlingTime)
	}
}

// takeSession returns an unused session, or nil if the store can't list any.
func (h *heartbeat) takeSession() *listedSession {
	if h == nil || h.ctx.Err() != nil {
		return nil
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	h.start()
	// While writes fail, no session leaves the list. So none is added, which bounds their number.
	if len(h.unused) <= minUnused+h.open && !h.hasWriteFailed {
		h.addSessions(sessionBatch + h.open)
	}
	if len(h.unused) == 0 {
		return nil
	}
	listed := h.unused[0]
	h.unused = h.unused[1:]
	h.open++
	return listed
}

// addSessions starts a batch of sessions, and asks for a write of the list. It needs h.mu.
func (h *heartbeat) addSessions(n int) {
	for range n {
		session, err := h.store.client.StartSession(sessionOptions)
		if err != nil {
			break // startSession gets this error too, once no session is left
		}
		listed := &listedSession{session: session, written: h.nextWrite}
		h.sessions[session] = listed
		h.unused = append(h.unused, listed)
	}
	h.signal()
}

// returnSession takes a session back after its transaction. It returns false if the session is not a listed one.
func (h *heartbeat) returnSession(session *mongo.Session) bool {
	if h == nil {
		return false
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	listed := h.sessions[session]
	switch {
	case listed == nil:
		return false
	case hasEnded(session): // a handler has called EndSession, so the id is in the driver's pool already
		h.finish(listed, 0)
		h.mustUnlist = true
		h.signal()
	case h.store.monitor.hasLostConnection(session): // the abort may be lost, and then the session still has locks
		seal(session)
		h.finish(listed, settlingTime)
	default:
		seal(session)
		h.finish(listed, 0)
	}
	return true
}

// finish notes that a session's transaction is over, and for how long the session must stay listed. It needs h.mu.
func (h *heartbeat) finish(listed *listedSession, stay time.Duration) {
	h.usedAt = time.Now()
	listed.unlistAt = h.usedAt.Add(stay)
	h.open--
	if h.isClosing && h.open == 0 {
		h.signal()
	}
}

// sealedOptions are those of a transaction that the server refuses to begin. Its error quotes the level.
var sealedOptions = TransactionOptions().SetReadConcern(&readconcern.ReadConcern{Level: "the handler has returned"})

// seal makes all later commands of a session fail, which would otherwise commit on their own. It sends nothing.
func seal(session *mongo.Session) {
	_ = session.StartTransaction(sealedOptions) // it fails only if a transaction is open
}

// A listChange is one write of the list.
type listChange struct {
	ids      []bson.Raw       // the new list, sorted
	unlisted []*listedSession // to release if the write succeeds
	written  chan struct{}    // to close after the attempt
}

// nextChange returns what to write now.
func (h *heartbeat) nextChange() listChange {
	h.mu.Lock()
	defer h.mu.Unlock()
	change := listChange{ids: make([]bson.Raw, 0, len(h.sessions)), written: h.nextWrite}
	h.nextWrite = make(chan struct{})
	now := time.Now()
	for session, listed := range h.sessions {
		if listed.unlistAt.IsZero() || now.Before(listed.unlistAt) {
			change.ids = append(change.ids, session.ID())
		} else {
			change.unlisted = append(change.unlisted, listed)
		}
	}
	if len(change.unlisted) < minUnlisted && !h.mustUnlist && !h.hasWriteFailed {
		for _, listed := range change.unlisted {
			change.ids = append(change.ids, listed.session.ID())
		}
		change.unlisted = nil
	}
	h.mustUnlist = false
	slices.SortFunc(change.ids, func(a, b bson.Raw) int { return bytes.Compare(a, b) })
	return change
}

// expectKill notes that another store may be about to kill the sessions that are listed now.
func (h *heartbeat) expectKill() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, listed := range h.sessions {
		listed.mayBeKilled = true
	}
}

// forgetSessions drops sessions from the store's memory, without ending them.
func (h *heartbeat) forgetSessions(sessions []*listedSession) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, listed := range sessions {
		delete(h.sessions, listed.session)
	}
}

// releaseSessions gives sessions that have left the server's list back to the driver.
func (h *heartbeat) releaseSessions(sessions []*listedSession) {
	h.forgetSessions(sessions)
	var now, later []*mongo.Session
	for _, listed := range sessions {
		switch {
		case listed.isAbandoned:
		case listed.mayBeKilled:
			later = append(later, listed.session)
		default:
			now = append(now, listed.session)
		}
	}
	endSessions(now)
	if len(later) > 0 {
		time.AfterFunc(killGrace, func() { endSessions(later) })
	}
}

// endSessions ends unused and sealed sessions. That sends a command only if somebody has used a sealed one.
func endSessions(sessions []*mongo.Session) {
	ctx, cancel := context.WithTimeout(context.Background(), lastPatience)
	defer cancel()
	for _, session := range sessions {
		session.EndSession(ctx)
	}
}

// A [beater] sends the commands of a [heartbeat].
//
// A list is silent if its last write was five beats ago. Three were too few for live processes on an overloaded machine. But all lists
// look silent after a failover, a stall of the server, or a pause of the process that looks. So a store judges only after so many of its
// own beats in a row were on time.
const (
	silentBeats = 5
	lateBeat    = 2 * beatInterval // from the end of one beat to that of the next
)

// A sessionList is the document of one store.
type sessionList struct {
	ID       string     `bson:"_id"`
	At       time.Time  `bson:"at"` // by the server's clock
	Sessions []bson.Raw `bson:"sessions"`
}

// coordinationOn returns the collection of the lists of sessions, and of the tickets. It has no part of the stored data: a failover
// can lose its writes, and the first write creates it.
//
// Write to it with UpdateMany and DeleteMany, also for one document, because those are no retryable writes. The server notes a retryable
// write in the record of its session, which the driver then gives to a transaction. Nobody has waited for a majority, so on a busy server
// that transaction's snapshot can be older than the note. Its commit then has a write conflict, and the user's handler runs again.
func (s *Store) coordinationOn(client *mongo.Client) *mongo.Collection {
	o := options.Collection().SetWriteConcern(writeconcern.W1()).SetReadConcern(readconcern.Local()).SetReadPreference(readpref.Primary())
	return client.Database(s.options.Database).Collection(s.options.Prefix+"coordination", o)
}

// A beater is the state of a heartbeat's goroutine.
type beater struct {
	*heartbeat
	spare *mongo.Client // nil until the first tick, and without spareOptions
	// user is who the client is logged in as, or nil before the first write. The server ends only the sessions of the same user.
	user *string

	// listedAt is when the last successful write was sent, or zero if the store has no list.
	listedAt time.Time

	lastBeat      time.Time
	timelyBeats   int
	writes, kills refusals
}

// tick writes the list, and ends the sessions of silent stores.
func (b *beater) tick() {
	b.connect()
	err := b.write()
	b.timelyBeats++
	if err != nil || !b.lastBeat.IsZero() && time.Since(b.lastBeat) > lateBeat {
		b.timelyBeats = 0
	}
	b.lastBeat = time.Now()
	if b.timelyBeats >= silentBeats && !b.kills.isPaused() {
		b.noteResult(&b.kills, b.endSilentSessions(b.client()))
	}
}

// connect makes the spare client. A process that ends within a second never needs it.
func (b *beater) connect() {
	if b.spare == nil && b.spareOptions != nil {
		b.spare, _ = mongo.Connect(b.spareOptions) // the store's client has had the same options
	}
}

// client returns the client for the beats.
func (b *beater) client() *mongo.Client { return cmp.Or(b.spare, b.store.client) }

func (b *beater) disconnect() {
	if b.spare != nil {
		ctx, cancel := context.WithTimeout(context.Background(), lastPatience)
		defer cancel()
		_ = b.spare.Disconnect(ctx)
	}
}

var errRefusedBefore = errors.New("mongo: the server has refused the list of sessions")

// write replaces the store's list, and lets the transactions begin that wait for that.
func (b *beater) write() error {
	change := b.nextChange()
	defer close(change.written)
	err := errRefusedBefore
	if !b.writes.isPaused() {
		err = b.sendList(change)
		b.noteResult(&b.writes, err)
	}
	b.mu.Lock()
	b.hasWriteFailed = err != nil
	b.mu.Unlock()
	if err == nil {
		b.releaseSessions(change.unlisted)
	}
	return err
}

func (b *beater) sendList(change listChange) (err error) {
	ctx, cancel := context.WithTimeout(b.ctx, beatTimeout)
	defer cancel()
	if b.user == nil {
		if b.user, err = userOf(ctx, b.client()); err != nil {
			return err
		}
	}
	update := bson.D{{Key: "$currentDate", Value: bson.M{"at": true}}, {Key: "$set", Value: bson.M{"user": *b.user, "sessions": change.ids}}}
	sentAt := time.Now()
	_, err = b.listsFor(change.unlisted).UpdateMany(ctx, byID(b.id), update, options.UpdateMany().SetUpsert(true))
	if err != nil || b.mayHaveBeenSilent() { // a failed write can still arrive, and replace a later list
		b.expectKill()
	}
	if err == nil {
		b.listedAt = sentAt
	}
	return err
}

// listsFor returns the collection for a write that takes some sessions off the list, which no failover may undo.
func (b *beater) listsFor(unlisted []*listedSession) *mongo.Collection {
	lists := b.store.coordinationOn(b.client())
	if len(unlisted) == 0 {
		return lists
	}
	return lists.Clone(options.Collection().SetWriteConcern(writeconcern.Majority()))
}

// mayHaveBeenSilent reports whether another store can have found the list silent since its last write. One beat is
// the margin for the server's clock.
func (b *beater) mayHaveBeenSilent() bool {
	return !b.listedAt.IsZero() && time.Since(b.listedAt) >= (silentBeats-1)*beatInterval
}

// userOf returns a text for the user of a client, also on a server without users.
func userOf(ctx context.Context, client *mongo.Client) (*string, error) {
	var status struct {
		AuthInfo struct {
			Users []struct{ User, DB string } `bson:"authenticatedUsers"`
		} `bson:"authInfo"`
	}
	if err := client.Database("admin").RunCommand(ctx, bson.M{"connectionStatus": 1}).Decode(&status); err != nil {
		return nil, err
	}
	return new(fmt.Sprint(status.AuthInfo.Users)), nil
}

// deleteOwnList deletes the list, and then releases its sessions.
func (b *beater) deleteOwnList(sessions []*listedSession) {
	if b.user != nil { // otherwise no list was ever sent
		ctx, cancel := context.WithTimeout(b.ctx, beatTimeout)
		defer cancel()
		if _, err := b.listsFor(sessions).DeleteMany(ctx, byID(b.id)); err != nil {
			b.forgetSessions(sessions) // another store can kill them at any later time
			return
		}
	}
	if b.mayHaveBeenSilent() {
		b.expectKill()
	}
	b.listedAt = time.Time{}
	b.releaseSessions(sessions)
}

// endSilentSessions deletes a list only after its sessions have ended, and only if its store has not come back meanwhile.
func (b *beater) endSilentSessions(client *mongo.Client) error {
	ctx, cancel := context.WithTimeout(b.ctx, beatTimeout) // so a process that is paused here does not act on what it has read before
	defer cancel()
	lists := b.store.coordinationOn(client)
	silentSince := bson.M{"$subtract": bson.A{"$$NOW", (silentBeats * beatInterval).Milliseconds()}}
	cursor, err := lists.Find(ctx, bson.M{"user": *b.user, "$expr": bson.M{"$lte": bson.A{"$at", silentSince}}})
	if err != nil {
		return err
	}
	var silent []sessionList
	if err := cursor.All(ctx, &silent); err != nil {
		return err
	}
	for _, list := range silent {
		if len(list.Sessions) > 0 { // the command with an empty list would end all sessions of the user
			if err := client.Database("admin").RunCommand(ctx, bson.M{"killSessions": list.Sessions}).Err(); err != nil {
				return err
			}
		}
		if _, err := lists.DeleteMany(ctx, bson.M{"_id": list.ID, "at": list.At}); err != nil {
			return err
		}
	}
	return nil
}
