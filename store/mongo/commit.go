package mongo

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/internal/remote"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"
	"go.mongodb.org/mongo-driver/v2/mongo/readpref"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

const (
	firstPause   = time.Millisecond      // before the second attempt
	longestPause = 50 * time.Millisecond // and at most before a later one

	racedAttempts = 10 // at inserting rows that exist already: then they will not go away

	commitAttempts = 3                     // the driver repeats each of them once
	commitPause    = 20 * time.Millisecond // between them
	lastPatience   = time.Second           // for what is done after the caller's context has ended
	answerTimeout  = 30 * time.Second      // for the reply to what a transaction sends
	deleteTimeout  = 15 * time.Minute      // instead, if that deletes any number of rows

	openTimeout = time.Minute // for each stage of Open and Migrate

	settlingTime  = time.Minute      // for a commit of unknown result: by then the server has ended the transaction
	settlingPause = 2 * time.Second  // at most, between its repetitions
	settlingReply = 10 * time.Second // for the reply to one of them
)

// TransactionOptions are those that a transaction of the caller's needs which
// [Store.Tx] joins: snapshot reads from the primary, and a commit that a majority
// of the nodes has.
func TransactionOptions() *options.TransactionOptionsBuilder {
	return options.Transaction().
		SetReadConcern(readconcern.Snapshot()).
		SetWriteConcern(writeconcern.Majority()).
		SetReadPreference(readpref.Primary())
}

// writingOptions are those of a transaction that begins with its writes and reads
// nothing. No read concern is sent, since not every server takes one with a bulk
// write: the writes see one state of the data all the same, and what they match
// is of a majority when the commit is.
func writingOptions() *options.TransactionOptionsBuilder {
	return TransactionOptions().SetReadConcern(&readconcern.ReadConcern{})
}

// repeat makes attempts, with pauses, while they fail for a reason that passes,
// for as long as the busy timeout. The driver's own loop is not used, since it goes
// on for two minutes, also with a context that has ended.
func (s *Store) repeat(ctx context.Context, attempt func() error) error {
	started := time.Now()
	raced := 0 // attempts that met a new row which exists already
	for wait := firstPause; ; wait = min(2*wait, longestPause) {
		err := attempt()
		if _, ok := errors.AsType[*racedError](err); ok {
			if raced++; raced == racedAttempts {
				return wrap(ctx, err, time.Since(started))
			}
		}
		var unknown *unknownCommit
		waited := time.Since(started)
		if errors.As(err, &unknown) || !repeatable(err) {
			return wrapUnlessUnknown(ctx, err, waited)
		}
		if ctx.Err() == nil && waited >= s.options.BusyTimeout {
			return wrap(ctx, err, waited)
		}
		if !pause(ctx, pauseAfter(err, wait, waited)) {
			return &store.NotTakenError{Err: countersign.ContextError(ctx)}
		}
	}
}

func wrapUnlessUnknown(ctx context.Context, err error, waited time.Duration) error {
	if _, ok := errors.AsType[*unknownCommit](err); ok {
		return err
	}
	return wrap(ctx, err, waited)
}

// once carries body out in a transaction and commits it. After an error nothing was
// written, except after an [*unknownCommit].
func (s *Store) once(
	ctx context.Context, opts *options.TransactionOptionsBuilder, a *admission, body func(context.Context) error,
) (err error) {
	session, err := s.startSession(ctx)
	if err != nil {
		return err
	}
	if err := session.StartTransaction(opts); err != nil {
		s.endSession(ctx, session)
		return err
	}
	committing := false
	defer func() {
		if !committing { // the body failed or panicked
			_, hasSent := s.monitor.lastTransaction(session)
			began := time.Now()
			s.abort(ctx, session, err)
			if ctx.Err() != nil {
				a.noteAbort(time.Since(began), hasSent)
			}
		}
	}()
	if err := body(mongo.NewSessionContext(ctx, session)); err != nil {
		return err
	}
	if err := store.CheckContext(ctx); err != nil {
		return err // ended before the commit: nothing is written
	}
	committing = true
	// The commit counts as a command. It also waits for other nodes, so its duration says nothing about the pool.
	a.add(1)
	defer a.add(-1)
	return s.commit(ctx, session)
}

// patient is the context of a command in a transaction. One that is cut off while it is under way
// may reach the server after the abort that follows it, begin the transaction anew there, and
// leave the owner locked.
func patient(ctx context.Context) (context.Context, context.CancelFunc) {
	return remote.Patient(ctx, answerTimeout)
}

// commit commits. A commit of unknown result is repeated, which is safe: it
// carries the transaction's number.
//
// That the server knows of no such transaction is taken for an unknown result too,
// whatever its labels say: the driver repeats a commit by itself and does not tell,
// and not every server remembers across a restart what it has committed.
func (s *Store) commit(ctx context.Context, session *mongo.Session) error {
	late, cancel := patient(ctx)
	defer cancel()
	var err error
	for n := range commitAttempts {
		if n > 0 {
			pause(late, time.Duration(n)*commitPause)
		}
		err = session.CommitTransaction(late)
		if last, hasSent := s.monitor.lastTransaction(session); err == nil && hasSent && !last.hasSentCommit {
			// A body has replaced the transaction with an empty one, whose commit succeeds without a command.
			s.discard(ctx, session)
			s.abort(ctx, session, nil)
			return store.ErrTxDone
		}
		if err == nil || rolledBack(err) && !hasCode(err, codeNoSuchTransaction) {
			s.endSettled(late, session, err)
			return err
		}
		if late.Err() != nil || !hasLabel(err, labelUnknownCommit) && !lostConnection(err) && !mongo.IsTimeout(err) {
			break
		}
	}
	s.settleLater(session)
	err = remote.Unanswered(ctx, err)
	if ctx.Err() != nil {
		err = errors.Join(countersign.ContextError(ctx), err)
	}
	return &unknownCommit{err: err}
}

// rolledBack reports whether a commit was surely not carried out.
func rolledBack(err error) bool {
	if poolCleared(err) {
		return false // the server was not asked, and may have carried out an earlier attempt
	}
	if hasCode(err, codeShardHasArbiter, codeNotInTransaction) {
		return true // a shard has refused to prepare, so the coordinator has aborted on all shards
	}
	return hasLabel(err, labelTransient) && !hasLabel(err, labelUnknownCommit)
}

// settleLater repeats a commit of unknown result until the server says what became
// of it, or the store is closed. A transaction that is still open there would keep
// its owners locked, also against the repetition of the request, for a minute.
func (s *Store) settleLater(session *mongo.Session) {
	open := s.calls.EnterAgain() // the call that it comes from is not over
	go func() {
		defer s.calls.Leave()
		ctx, cancel := context.WithTimeout(open, settlingTime)
		defer cancel()
		for wait := commitPause; pause(ctx, wait); wait = min(2*wait, settlingPause) {
			if err := commitAgain(ctx, session); isSettled(err) {
				s.endSettled(ctx, session, err)
				return
			}
		}
		// The session is not ended: that would abort the transaction while its commit
		// may be under way on another router. The server forgets it by itself.
		s.abandonSession(session)
	}()
}

// commitAgain repeats a commit once.
func commitAgain(ctx context.Context, session *mongo.Session) error {
	ctx, cancel := context.WithTimeout(ctx, settlingReply)
	defer cancel()
	return session.CommitTransaction(ctx)
}

// isSettled reports whether the result of a commit makes further repetitions useless.
func isSettled(err error) bool {
	return err == nil || rolledBack(err) || hasCode(err, codeNoSuchTransaction) ||
		errors.Is(err, mongo.ErrClientDisconnected)
}

// pause waits, and reports whether the context goes on.
func pause(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d/2 + rand.N(d)) //nolint:gosec // jitter
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
