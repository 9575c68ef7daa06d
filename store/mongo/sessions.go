package mongo

import (
	"bytes"
	"context"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
)

// This file keeps the sessions on a [heartbeat]'s list apart from the user's.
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
