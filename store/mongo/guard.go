package mongo

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign/store"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

// A user's body has the session, so it can end the transaction. The driver has no hook for that, and
// sends later commands of the session outside any transaction. This file keeps a body from
// committing its documents without the answer, and from writing after the end.

// onlyInTxMayCommit is the write concern while a body runs. The driver can't encode it, so it sends
// no commit, and returns an error with the name of this type. Other commands in a transaction have
// no write concern.
type onlyInTxMayCommit struct{}

// foreignLevel is the default read concern in the store's sessions. The store's own transactions all set theirs, so
// only one that a body has begun gets it. The server refuses that transaction with an error that quotes the level.
const foreignLevel = "only InTx may start a transaction"

var sessionOptions = options.Session().SetDefaultTransactionOptions(
	options.Transaction().SetReadConcern(&readconcern.ReadConcern{Level: foreignLevel}),
)

// runGuarded is one attempt at a transaction with a user's body. It returns [store.ErrTxDone] if
// body returns nil after it has tried to end the transaction.
func (s *Store) runGuarded(ctx context.Context, r reach, a *admission, body func(context.Context) error) error {
	if !r.isNarrow {
		if err := s.syncAllShards(ctx); err != nil {
			return err
		}
	}
	concern := &writeconcern.WriteConcern{W: onlyInTxMayCommit{}} // the session keeps this pointer
	return s.once(ctx, r.options().SetWriteConcern(concern), a, func(ctx context.Context) (err error) {
		guarded := &bodyContext{Context: ctx, transaction: s.monitor.follow(mongo.SessionFromContext(ctx))}
		defer func() { // also after a panic
			guarded.hasReturned.Store(true)
			concern.W = writeconcern.WCMajority
			if guarded.transaction.isOpen() {
				return
			}
			s.discard(ctx, guarded.transaction.session)
			if err == nil {
				err = store.ErrTxDone
			}
		}()
		return body(guarded)
	})
}

// discard rolls back a transaction that a body has ended only in the driver. The server does that
// when the session begins its next transaction. If discard fails, the locks stay until then, or
// until the transaction's lifetime is over.
func (s *Store) discard(ctx context.Context, session *mongo.Session) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastPatience)
	defer cancel()
	if hasEnded(session) { // the driver's pool hands out the session that came back last
		next, err := s.client.StartSession()
		if err != nil {
			return
		}
		defer next.EndSession(ctx)
		session = next
	}
	if session.TransactionRunning() { // one of the body's, which the server may have refused to begin
		_ = session.AbortTransaction(ctx)
	}
	if session.StartTransaction(TransactionOptions()) == nil {
		_ = s.readNothing(mongo.NewSessionContext(ctx, session), nil)
	}
}

// A bodyContext carries the session for as long as the body's transaction is open. Afterwards it
// carries a snapshot session, in which the server refuses all writes.
type bodyContext struct {
	context.Context
	transaction sessionTransaction
	hasReturned atomic.Bool

	start    sync.Once
	readOnly *mongo.Session
}

// Value implements [context.Context].
func (c *bodyContext) Value(key any) any {
	value := c.Context.Value(key)
	if session, ok := value.(*mongo.Session); !ok || session != c.transaction.session {
		return value
	}
	if !c.hasReturned.Load() && c.transaction.isCurrent() {
		return value
	}
	c.start.Do(c.startReadOnly)
	return c.readOnly
}

func (c *bodyContext) startReadOnly() {
	client := c.transaction.session.Client()
	// If the body has ended its session, that is the pool's next one. Leave it there for discard.
	next, err := client.StartSession()
	if err == nil {
		defer next.EndSession(c.Context)
	}
	session, err := client.StartSession(options.Session().SetSnapshot(true))
	if err != nil { // the client is disconnected, so nothing can be written
		c.readOnly = c.transaction.session
		return
	}
	c.readOnly = session
	// The context can outlive the body.
	runtime.AddCleanup(c, func(s *mongo.Session) { s.EndSession(context.Background()) }, session)
}

// hasEnded reports whether EndSession was called. An ended session takes no cluster time.
func hasEnded(session *mongo.Session) bool {
	return session.AdvanceClusterTime(session.ClusterTime()) != nil
}

// errLostCommand stands for a network error that a handler has ignored. A transaction does not end with its connection, so it could
// be committed without the write that was lost.
var errLostCommand = mongo.CommandError{Message: "the connection was lost during a command of the transaction's body", Labels: []string{labelNetwork, labelTransient}}
