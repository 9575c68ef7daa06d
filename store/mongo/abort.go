package mongo

import (
	"context"
	"errors"
	"sync"

	"github.com/countersign/countersign/store/internal/remote"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
)

// This file rolls back the store's transactions, whose locks the server would otherwise keep for a minute.
//
// Behind routers, an abort is not always enough. Only the router that began a transaction knows its shards. After a
// network error, the driver turns to any router. That one answers an abort with NoSuchTransaction and asks no shard,
// and for a repeated commit it asks only one shard. So if the router may be gone, the store does this later:
//
//  1. It kills the session. Every router passes that on to all shards.
//  2. It begins the session's next transaction on the shards of the store. That also rolls back there, so it helps if
//     the server refuses killSessions. And those shards now refuse a command of the old transaction that arrives late.
//  3. It gives the session back, unless a kill may still be on its way: see sessions.go.
//
// The invariant is that these steps run only for a transaction that can no longer commit. Either no commit was sent, or
// the server has said that the commit has failed. A kill could otherwise abort a commit that is under way.

// abort rolls back and gives the session back, also when the caller's context has ended. cause is the error that has
// ended the transaction, or nil.
func (s *Store) abort(ctx context.Context, session *mongo.Session, cause error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastPatience)
	defer cancel()
	if (s.heartbeat != nil || s.isRouted) && session.TransactionRunning() {
		_ = session.AbortTransaction(ctx) // it does not report whether the server has got the command
		foundNoConnection := ctx.Err() != nil && !s.monitor.hasLostConnection(session)
		if foundNoConnection || s.mayHaveLostRouter(session, cause) {
			s.abortLater(session)
			return
		}
	}
	s.endSession(ctx, session)
}

// endSettled gives a session back after the server has answered its commit with this result.
func (s *Store) endSettled(ctx context.Context, session *mongo.Session, result error) {
	if result != nil && s.mayHaveLostRouter(session, result) {
		s.abortLater(session)
		return
	}
	s.endSession(ctx, session)
}

// mayHaveLostRouter reports whether the router of a transaction that has failed with err may have died. A router that
// was restarted between two commands causes no network error, but does not know the transaction any more.
func (s *Store) mayHaveLostRouter(session *mongo.Session, err error) bool {
	return s.isRouted &&
		(s.monitor.hasLostConnection(session) || lostConnection(err) || hasCode(err, codeNoSuchTransaction))
}

// abortLater rolls back a transaction whose abort may not have reached its servers. The driver sends no second abort,
// but a server also rolls back when the session begins its next transaction. On a replica set without a heartbeat, the
// driver's pool soon causes that by itself.
func (s *Store) abortLater(session *mongo.Session) {
	open := s.calls.EnterAgain() // the call that it comes from is not over
	go func() {
		defer s.calls.Leave()
		ctx, cancel := context.WithTimeout(open, settlingTime)
		defer cancel()
		mayBeKilledLater := false
		if s.isRouted {
			mayBeKilledLater = s.killSession(ctx, open, session)
		}
		if session.StartTransaction(TransactionOptions()) == nil {
			_ = s.readNothing(mongo.NewSessionContext(ctx, session), nil)
		}
		if mayBeKilledLater && !s.monitor.hasLostConnection(session) { // the driver would reuse its id
			_ = session.AbortTransaction(ctx)
			seal(session)
			s.abandonSession(session)
			return
		}
		s.endSession(ctx, session)
	}()
}

// killSession repeats killSessions until a router has carried it out or refused it, or until ctx ends. It reports
// whether an attempt got no answer. Each attempt is shared with the other sessions that wait for one, so it runs in
// open, which ends only when the store is closed.
func (s *Store) killSession(ctx, open context.Context, session *mongo.Session) (wasUnanswered bool) {
	for wait := commitPause; ; wait = min(2*wait, settlingPause) {
		err := s.kills.kill(session.ID(), open.Done(), func(ids []bson.Raw) error { return s.sendKill(open, ids) })
		if isKillOver(err) {
			return wasUnanswered
		}
		wasUnanswered = true
		if !pause(ctx, wait) {
			return wasUnanswered
		}
	}
}

// sendKill sends one killSessions. The command has a short limit, because the driver may pick a router that hangs.
func (s *Store) sendKill(open context.Context, ids []bson.Raw) error {
	limited, cancel := remote.Patient(open, beatTimeout) // outlasts Close for a moment
	defer cancel()
	return s.admin.RunCommand(limited, doc("killSessions", ids)).Err()
}

// isKillOver reports whether it is useless to repeat killSessions after this result. A router that misses some nodes,
// for example a secondary that is down, has still killed the session on the others.
func isKillOver(err error) bool {
	if err == nil || errors.Is(err, mongo.ErrClientDisconnected) || hasCode(err, codeHostUnreachable) {
		return true
	}
	_, isOfServer := errors.AsType[mongo.ServerError](err)
	return isOfServer && !passing(err) && !mongo.IsTimeout(err)
}

// A killQueue lets a store send one killSessions at a time, for all sessions that wait. A router answers that command
// only when every node has. So while a secondary hangs, a command for each session would fill the connection pool.
//
// The first caller that finds no open batch opens one, waits for the command under way, closes its batch and sends it.
// Later callers join the open batch, and get its result. So a session waits for at most one earlier command, and its
// result is always that of a command which was sent after the call began. The zero value is ready for use.
type killQueue struct {
	mu       sync.Mutex
	open     *killBatch // still takes sessions; nil if none is waiting
	previous *killBatch // the latest one that was closed; nil before the first
}

// A killBatch has the sessions of one killSessions.
type killBatch struct {
	ids  []bson.Raw
	done chan struct{} // is closed when err is set
	err  error
}

// kill returns the result of one command that includes the session. It calls send only if it has opened the batch.
// Once closed says that the store is closing, a batch waits for no earlier command, because Close waits for both.
func (q *killQueue) kill(id bson.Raw, closed <-chan struct{}, send func(ids []bson.Raw) error) error {
	q.mu.Lock()
	if batch := q.open; batch != nil {
		batch.ids = append(batch.ids, id)
		q.mu.Unlock()
		<-batch.done
		return batch.err
	}
	batch := &killBatch{ids: []bson.Raw{id}, done: make(chan struct{})}
	q.open = batch
	previous := q.previous
	q.mu.Unlock()

	if previous != nil {
		select {
		case <-previous.done:
		case <-closed:
		}
	}
	q.mu.Lock()
	q.open = nil
	q.previous = batch
	q.mu.Unlock()
	batch.err = send(batch.ids)
	close(batch.done)
	return batch.err
}
