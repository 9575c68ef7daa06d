package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func commitTo(owner string, at uint64) durable.Commit {
	return durable.Commit{
		Owner:            owner,
		ExpectedPosition: at,
		Inbox:            durable.Inbox{ID: fmt.Sprintf("message %d", at+1), Fingerprint: []byte("sum")},
		State:            durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("event")}),
		Effects:          []durable.Intent{{ID: fmt.Sprintf("effect %d", at+1), Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1}}},
	}
}

// wired is a store on a fresh database whose connections go through w, and which
// has the owners. Its busy timeout is patience.
func wired(t *testing.T, w *wire, mode string, opts *postgres.Options, owners ...string) *postgres.Store {
	t.Helper()
	return wiredTo(t, suiteDatabase(t, serverDSN(t)), w, mode, opts, owners...)
}

func wiredTo(t *testing.T, dsn string, w *wire, mode string, opts *postgres.Options, owners ...string) *postgres.Store {
	t.Helper()
	var all postgres.Options
	if opts != nil {
		all = *opts
	}
	all.BusyTimeout = patience
	s, err := postgres.New(t.Context(), w.pool(t, inMode(dsn, mode)), &all)
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	if len(owners) > 0 {
		backendtest.MakeID(t, s)
	}
	for _, owner := range owners {
		_, err := s.CreateOwner(t.Context(), durable.CreateOwner{Owner: owner, Mode: durable.EventHistory})
		require.NoError(t, err)
	}
	return s
}

// impatient returns a store with a short busy timeout on the pool of s. It is for calls that must give up.
func impatient(t *testing.T, s *postgres.Store) (short *postgres.Store) {
	t.Helper()
	require.NoError(t, backendtest.WhileBusy(func() (err error) {
		short, err = postgres.New(t.Context(), s.Pool(), &postgres.Options{BusyTimeout: 100 * time.Millisecond})
		return err
	}))
	t.Cleanup(func() { _ = short.Close() })
	return short
}

// cancelInLockWait runs call, and cancels its context when it waits for a lock.
func cancelInLockWait(t *testing.T, s *postgres.Store, call func(context.Context) error) error {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- call(ctx) }()
	awaitLockWaits(t, dsnOf(s), 1)
	cancel()
	return <-result
}

func mustRecover(t *testing.T, s durable.Store, owner string) durable.Image {
	t.Helper()
	img, err := durable.Recover(t.Context(), s, owner)
	require.NoError(t, err)
	return img
}

// A commit that loses its connection at any of its writes, before or after the
// server got it, is told truly, and its repetition learns what happened.
func TestConnectionLostDuringACommit(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, mode := range []string{"cache_statement", "simple_protocol"} {
		var before, after atomic.Int64 // the writes that are left until the loss
		s := wired(t, &wire{
			before: func([]byte) bool { return before.Add(-1) == 0 },
			after:  func([]byte) bool { return after.Add(-1) == 0 },
		}, mode, nil, "first")
		for side, left := range map[string]*atomic.Int64{"before": &before, "after": &after} {
			for nth := int64(1); nth <= 3; nth++ {
				for _, assumed := range []bool{true, false} {
					t.Run(fmt.Sprintf("%s/%s write %d/assumed %v", mode, side, nth, assumed), func(t *testing.T) {
						loseCommit(t, s, assumed, left, nth)
					})
				}
			}
		}
	}
}

// loseCommit commits to a new owner, and sets left so that the nth write loses its connection.
func loseCommit(t *testing.T, s *postgres.Store, assumed bool, left *atomic.Int64, nth int64) {
	owner := t.Name()
	_, err := s.CreateOwner(t.Context(), durable.CreateOwner{Owner: owner, Mode: durable.EventHistory})
	require.NoError(t, err)
	commitAt := func(at uint64) durable.Commit {
		c := commitTo(owner, at)
		if !assumed && at >= 2 { // an effect that is known already takes a read
			c.Effects = commitTo(owner, 0).Effects
		}
		return c
	}
	const at = uint64(3)
	for earlier := range at { // so that statements are prepared
		require.NoError(t, errorOf(s.CommitOwner(t.Context(), commitAt(earlier))))
	}
	left.Store(nth)
	_, err = s.CommitOwner(t.Context(), commitAt(at))
	left.Store(0)
	if err != nil {
		require.True(t, errors.Is(err, countersign.ErrUnknownOutcome) != errors.Is(err, countersign.ErrRetryable), "%v", err)
	}
	img := mustRecover(t, s, owner)
	if err == nil {
		require.Equal(t, at+1, img.Position)
	}
	if errors.Is(err, countersign.ErrRetryable) {
		require.Equal(t, at, img.Position)
	}
	res, err := s.CommitOwner(t.Context(), commitAt(at))
	require.NoError(t, err)
	assert.Equal(t, durable.Committed{Through: at + 1, Duplicate: img.Position == at+1}, res)
	assert.Equal(t, at+1, mustRecover(t, s, owner).Position)
}

// A COMMIT whose reply is lost is an unknown outcome, in a commit as in a
// transaction.
func TestLostCommitReplyIsUnknown(t *testing.T) {
	parallel(t)
	var armed atomic.Bool
	w := &wire{after: func(sent []byte) bool {
		return regexp.MustCompile(`\bCOMMIT\b`).Match(sent) && armed.CompareAndSwap(true, false)
	}}
	s := wired(t, w, "simple_protocol", nil, "a")
	armed.Store(true)
	var inside durable.Committed
	err := s.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) (err error) {
		inside, err = tx.CommitOwner(ctx, commitTo("a", 0))
		return err
	})
	var unknown *durable.UnknownOutcomeError
	require.ErrorAs(t, err, &unknown)
	assert.Equal(t, "transaction", unknown.Op)
	assert.False(t, inside.AckSafe())
	res, err := s.CommitOwner(t.Context(), commitTo("a", 0))
	require.NoError(t, err)
	assert.Equal(t, durable.Committed{Through: 1, Duplicate: true}, res)

	armed.Store(true)
	known := commitTo("a", 1)
	known.Effects = commitTo("a", 0).Effects
	_, err = s.CommitOwner(t.Context(), known)
	require.ErrorAs(t, err, &unknown)
	assert.Equal(t, "commit", unknown.Op)
	res, err = s.CommitOwner(t.Context(), known)
	require.NoError(t, err)
	assert.Equal(t, durable.Committed{Through: 2, Duplicate: true}, res)
}

// A server that ends a session during COMMIT can have committed, for example while it waits for its standby.
func TestSessionThatEndsDuringTheCommitHasAnUnknownOutcome(t *testing.T) {
	parallel(t)
	s := wired(t, &wire{}, "cache_statement", &postgres.Options{PollOnly: true}, "a")
	err := s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		_, err := tx.PGX.Exec(ctx, `CREATE TABLE doomed (n int);
			CREATE FUNCTION end_session() RETURNS trigger LANGUAGE plpgsql
				AS 'BEGIN PERFORM pg_terminate_backend(pg_backend_pid()), pg_sleep(60); RETURN NULL; END';
			CREATE CONSTRAINT TRIGGER at_commit AFTER INSERT ON doomed INITIALLY DEFERRED
				FOR EACH ROW EXECUTE FUNCTION end_session();
			INSERT INTO doomed VALUES (1)`)
		return err
	})
	assert.ErrorIs(t, err, countersign.ErrUnknownOutcome)
}

// A connection that the server has ended since nobody used it is no more than a
// retry inside.
func TestSessionThatTheServerEndedForIdleness(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := suiteDatabase(t, serverDSN(t))
	s := wiredTo(t, setting(dsn, "pool_max_conns", "1"), &wire{}, "cache_statement", &postgres.Options{PollOnly: true}, "a")
	// Only the session that is to end gets a timeout, so that a pause of the machine ends no other.
	idleOut := func() {
		_, err := s.Pool().Exec(t.Context(), "SET idle_session_timeout = 1")
		require.NoError(t, err)
		require.NoError(t, awaitAlone(dsn))
	}
	for at := range uint64(3) {
		idleOut()
		_, err := s.CommitOwner(t.Context(), commitTo("a", at))
		require.NoError(t, err)
	}
	idleOut()
	assert.EqualValues(t, 3, mustRecover(t, s, "a").Position)
	err := s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
		_, err := tx.CommitOwner(ctx, commitTo("a", 3))
		require.NoError(t, err)
		var pid int
		err = tx.PGX.QueryRow(ctx, "SELECT pg_backend_pid() FROM set_config('idle_in_transaction_session_timeout', '1', true)").Scan(&pid)
		require.NoError(t, err)
		return adminExec(dsn, untilNone(fmt.Sprint(otherSessions, " AND pid = ", pid)))
	})
	require.ErrorIs(t, err, countersign.ErrRetryable, "nothing is written")
	assert.EqualValues(t, 3, mustRecover(t, s, "a").Position)
}

// A server that never answers keeps no caller for ever, whatever its context.
func TestServerThatNeverAnswers(t *testing.T) {
	tier.Slow(t)
	w := &wire{}
	patient := wired(t, w, "cache_statement", &postgres.Options{PollOnly: true}, "a")
	s := impatient(t, patient)
	defer postgres.AnswerIn(100 * time.Millisecond)()
	ctx := context.Background()
	for name, call := range map[string]func() error{
		"create": func() error {
			w.deafen()
			_, err := s.CreateOwner(ctx, durable.CreateOwner{Owner: "b", Mode: durable.EventHistory})
			return err
		},
		"read": func() error {
			w.deafen()
			_, err := s.LoadOwner(ctx, durable.LoadOwner{Owner: "a"})
			return err
		},
		"body": func() error {
			w.deafen()
			return s.Atomically(ctx, func(context.Context, store.Backend) error { return nil })
		},
		"in a body": func() error {
			return s.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
				w.deafen()
				_, err := tx.CommitOwner(ctx, commitTo("a", 0))
				return err
			})
		},
		"read in a body": func() error {
			return s.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
				w.deafen()
				_, err := tx.LoadOwner(ctx, durable.LoadOwner{Owner: "a"})
				return err
			})
		},
	} {
		require.ErrorIs(t, call(), countersign.ErrRetryable, name)
		w.mend()
		s.Pool().Reset()
		assert.Zero(t, mustRecover(t, patient, "a").Position)
	}
}

// One owner's row that another process holds does not keep the others waiting,
// and its own requests give up after the busy timeout.
func TestHeldRowKeepsOnlyThoseWaitingWhoNeedIt(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	s := wired(t, &wire{}, "cache_statement", nil, "held", "free")
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Exec(t.Context(), "SELECT 1 FROM countersign.owners WHERE owner_id = 'held' FOR UPDATE")
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.Background()) }() // if a check fails
	advance := durable.AdvanceFence{Owner: "held", Next: true}
	short := impatient(t, s)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() { assert.ErrorAs(t, errorOf(short.AdvanceFence(t.Context(), advance)), new(*store.BusyError)) })
	}
	wg.Wait()
	for range 8 {
		wg.Go(func() { assert.NoError(t, errorOf(s.AdvanceFence(t.Context(), advance))) })
	}
	awaitLockWaits(t, dsnOf(s), 1)
	for at := range uint64(50) {
		_, err := s.CommitOwner(t.Context(), commitTo("free", at))
		require.NoError(t, err)
	}
	require.NoError(t, tx.Rollback(t.Context()))
	wg.Wait()
}

// Creations that wait, for a row that is held or for another creation, leave
// connections for the others.
func TestWaitingCreationsLeaveConnections(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, creating := range []bool{false, true} {
		t.Run(fmt.Sprintf("being created %v", creating), func(t *testing.T) {
			dsn := setting(suiteDatabase(t, serverDSN(t)), "pool_max_conns", "4")
			s, err := open(t.Context(), dsn)
			require.NoError(t, err)
			defer func() { require.NoError(t, s.Close()) }()
			held := durable.CreateOwner{Owner: "held", Mode: durable.EventHistory}
			if !creating {
				_, err := s.CreateOwner(t.Context(), held)
				require.NoError(t, err)
			}
			tx, err := callersPool(t, dsn).Begin(t.Context())
			require.NoError(t, err)
			defer func() { _ = tx.Rollback(context.Background()) }()
			_, err = s.Tx(tx).CreateOwner(t.Context(), held)
			require.NoError(t, err)
			const creations = 8
			ended := make(chan struct{}, creations)
			for range creations {
				go func() {
					defer func() { ended <- struct{}{} }()
					_, err := s.CreateOwner(context.Background(), held)
					assert.NoError(t, err)
				}()
			}
			awaitLockWaits(t, dsn, 1) // the others wait for that one
			for i := range 20 {
				_, err := s.CreateOwner(t.Context(), durable.CreateOwner{Owner: fmt.Sprint("free ", i), Mode: durable.EventHistory})
				require.NoError(t, err)
			}
			assert.Empty(t, ended)
			require.NoError(t, tx.Rollback(t.Context()))
			for range creations {
				<-ended
			}
		})
	}
}

// Many callers that wait for one owner leave room for somebody who waits for another one.
func TestWaitingForOneOwnerLeavesRoomToWaitForAnother(t *testing.T) {
	parallel(t)
	dsn := setting(suiteDatabase(t, serverDSN(t)), "pool_max_conns", "4")
	s, err := open(t.Context(), dsn)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	others := callersPool(t, dsn)
	hold := func(owner string) pgx.Tx {
		_, err := s.CreateOwner(t.Context(), durable.CreateOwner{Owner: owner, Mode: durable.EventHistory})
		require.NoError(t, err)
		tx, err := others.Begin(t.Context())
		require.NoError(t, err)
		_, err = s.Tx(tx).AdvanceFence(t.Context(), durable.AdvanceFence{Owner: owner, Next: true})
		require.NoError(t, err)
		return tx
	}
	x, y := hold("x"), hold("y")
	advance := func(owner string) error {
		_, err := s.AdvanceFence(context.Background(), durable.AdvanceFence{Owner: owner, Next: true})
		return err
	}
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() { assert.NoError(t, advance("x")) })
	}
	awaitLockWaits(t, dsn, 1)
	got := make(chan error, 1)
	go func() { got <- advance("y") }()
	awaitLockWaits(t, dsn, 2)
	require.NoError(t, y.Rollback(t.Context()))
	assert.NoError(t, <-got)
	require.NoError(t, x.Rollback(t.Context()))
	wg.Wait()
}

// Close waits for the calls under way, also on a caller's pool, but not for ever.
func TestCloseWaitsForTheCallsUnderWay(t *testing.T) {
	parallel(t)
	for _, ends := range []bool{true, false} {
		t.Run(fmt.Sprintf("the call ends %v", ends), func(t *testing.T) {
			s := wired(t, &wire{}, "cache_statement", nil)
			if !ends {
				s = impatient(t, s)
			}
			inside, end, ended := make(chan struct{}), make(chan struct{}), make(chan error, 1)
			go func() {
				ended <- backendtest.WhileBusy(func() error {
					return s.Atomically(context.Background(), func(context.Context, store.Backend) error {
						close(inside)
						<-end
						return nil
					})
				})
			}()
			<-inside
			closed := make(chan error, 1)
			go func() { closed <- s.Close() }()
			if ends {
				for { // until it is closed
					if _, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: "a"}); errors.Is(err, store.ErrClosed) {
						break
					}
				}
				assert.Empty(t, closed)
				close(end)
				require.NoError(t, <-closed)
				require.NoError(t, <-ended)
				return
			}
			var busyError *store.BusyError
			require.ErrorAs(t, <-closed, &busyError)
			close(end)
			require.NoError(t, <-ended)
		})
	}
}

// A savepoint that a body rolls back takes the requests back that were made since, and no others.
func TestSavepointOfABodyTakesRequestsBack(t *testing.T) {
	parallel(t)
	s := wired(t, &wire{}, "cache_statement", nil)
	savepoints := map[string]func(ctx context.Context, tx *postgres.Tx) (rollback func() error, err error){
		"pgx": func(ctx context.Context, tx *postgres.Tx) (func() error, error) {
			nested, err := tx.PGX.Begin(ctx)
			return func() error { return nested.Rollback(ctx) }, err
		},
		"Conn": func(ctx context.Context, tx *postgres.Tx) (func() error, error) {
			conn := tx.PGX.Conn()
			_, err := conn.Exec(ctx, "SAVEPOINT mine")
			return func() error { _, err := conn.Exec(ctx, "ROLLBACK TO SAVEPOINT mine"); return err }, err
		},
		"Conn of rows": func(ctx context.Context, tx *postgres.Tx) (func() error, error) {
			rows, err := tx.PGX.Query(ctx, "SELECT $1::int", 1)
			if err != nil {
				return nil, err
			}
			rows.Close()
			conn := rows.Conn()
			_, err = conn.Exec(ctx, "SAVEPOINT mine")
			return func() error { _, err := conn.Exec(ctx, "ROLLBACK TO SAVEPOINT mine"); return err }, err
		},
	}
	for name, savepoint := range savepoints {
		t.Run(name, func(t *testing.T) {
			require.NoError(t, s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
				if _, err := tx.CreateOwner(ctx, durable.CreateOwner{Owner: name + " before", Mode: durable.Snapshot}); err != nil {
					return err
				}
				rollback, err := savepoint(ctx, tx)
				if err != nil {
					return err
				}
				if _, err := tx.CreateOwner(ctx, durable.CreateOwner{Owner: name + " within", Mode: durable.Snapshot}); err != nil {
					return err
				}
				if err := rollback(); err != nil {
					return err
				}
				_, err = tx.CreateOwner(ctx, durable.CreateOwner{Owner: name + " after", Mode: durable.Snapshot})
				return err
			}))
			for _, kept := range []string{" before", " after"} {
				_, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: name + kept})
				require.NoError(t, err)
			}
			_, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: name + " within"})
			require.ErrorAs(t, err, new(*durable.UnknownOwnerError))
		})
	}
}

// An error inside that is swallowed makes the server answer COMMIT by ROLLBACK:
// nothing of it is told as committed.
func TestSwallowedErrorFailsTheTransaction(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, mode := range modes {
		t.Run(mode, func(t *testing.T) {
			s := wired(t, &wire{}, mode, nil, "a")
			tx, err := s.Pool().Begin(t.Context())
			require.NoError(t, err)
			res, err := s.Tx(tx).CommitOwner(t.Context(), commitTo("a", 0))
			require.NoError(t, err)
			_, err = tx.Exec(t.Context(), "SELECT 1/0")
			require.Error(t, err)
			require.ErrorIs(t, tx.Commit(t.Context()), pgx.ErrTxCommitRollback)
			assert.False(t, res.AckSafe())

			// A statement of ours that fails in a body, and a body that does not care.
			_, err = s.Pool().Exec(t.Context(), "INSERT INTO countersign.history SELECT owner_key, 1, 1, 1, '', 0 FROM countersign.owners")
			require.NoError(t, err)
			err = s.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
				_, _ = tx.CommitOwner(ctx, commitTo("a", 0))
				return nil
			})
			require.ErrorIs(t, err, countersign.ErrRetryable)
			_, err = s.Pool().Exec(t.Context(), "DELETE FROM countersign.history")
			require.NoError(t, err)
			for range 10 {
				assert.Zero(t, mustRecover(t, s, "a").Position)
			}
		})
	}
}

// A failure in a caller's transaction leaves no half request, and the caller's own
// rows.
func TestFailureInACallersTransactionLeavesNoHalfRequest(t *testing.T) {
	parallel(t)
	s := wiredTo(t, migratedDatabase(t, serverDSN(t)), &wire{}, "cache_statement", nil, "a", "b")
	for _, statement := range []string{"CREATE TABLE mine (x int)", "INSERT INTO countersign.history SELECT owner_key, 1, 1, 1, '', 0 FROM countersign.owners WHERE owner_id = 'a'"} {
		_, err := s.Pool().Exec(t.Context(), statement)
		require.NoError(t, err)
	}
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.Background()) }() // if a check fails
	_, err = tx.Exec(t.Context(), "INSERT INTO mine VALUES (1)")
	require.NoError(t, err)
	bound := s.Tx(tx)
	_, err = bound.CommitOwner(t.Context(), commitTo("a", 0))
	require.ErrorIs(t, err, countersign.ErrRetryable)
	_, err = bound.CommitOwner(t.Context(), commitTo("b", 0))
	require.NoError(t, err, "the transaction is usable")
	require.NoError(t, tx.Commit(t.Context()))
	var n int
	require.NoError(t, s.Pool().QueryRow(t.Context(), "SELECT (SELECT count(*) FROM mine) + 10 * (SELECT count(*) FROM countersign.inbox)").Scan(&n))
	assert.Equal(t, 11, n)
}

// A caller's transaction that had failed before, and that the caller takes back to
// a savepoint, is as good as new.
func TestCallersTransactionGoesOnFromItsOwnSavepoint(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, mode := range modes {
		t.Run(mode, func(t *testing.T) {
			s := wired(t, &wire{}, mode, nil, "a")
			tx, err := s.Pool().Begin(t.Context())
			require.NoError(t, err)
			bound := s.Tx(tx)
			_, err = tx.Exec(t.Context(), "SAVEPOINT mine")
			require.NoError(t, err)
			_, err = tx.Exec(t.Context(), "SELECT 1/0")
			require.Error(t, err)
			_, err = bound.CommitOwner(t.Context(), commitTo("a", 0))
			var unusable *store.UnusableError
			require.ErrorAs(t, err, &unusable)
			_, err = tx.Exec(t.Context(), "ROLLBACK TO SAVEPOINT mine")
			require.NoError(t, err)
			_, err = bound.CommitOwner(t.Context(), commitTo("a", 0))
			require.NoError(t, err)
			require.NoError(t, tx.Commit(t.Context()))
			assert.EqualValues(t, 1, mustRecover(t, s, "a").Position)
		})
	}
}

// A request whose context ends breaks a caller's transaction, and the next caller
// is not told of a context that is not its own.
func TestEndedContextIsToldToItsCallerOnly(t *testing.T) {
	parallel(t)
	s := wired(t, &wire{}, "cache_statement", nil, "a")
	holder, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	_, err = s.Tx(holder).AdvanceFence(t.Context(), durable.AdvanceFence{Owner: "a", Fence: 1})
	require.NoError(t, err)
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	bound := s.Tx(tx)
	err = cancelInLockWait(t, s, func(ctx context.Context) error { return errorOf(bound.CommitOwner(ctx, commitTo("a", 0))) })
	require.ErrorIs(t, err, context.Canceled)
	_, err = bound.CommitOwner(t.Context(), commitTo("a", 0))
	require.ErrorIs(t, err, countersign.ErrRetryable)
	require.NotErrorIs(t, err, context.Canceled)
	_ = tx.Rollback(t.Context())
	require.NoError(t, holder.Rollback(t.Context()))
}

// A caller's transaction that reads from an old snapshot is told so, and not given
// a verdict on what is no longer true.
func TestOldSnapshotOfACallersTransaction(t *testing.T) {
	parallel(t)
	s := wired(t, &wire{}, "cache_statement", nil, "a")
	_, err := s.CommitOwner(t.Context(), commitTo("a", 0))
	require.NoError(t, err)
	tx, err := s.Pool().BeginTx(t.Context(), pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	require.NoError(t, err)
	bound := s.Tx(tx)
	_, err = bound.LoadOwner(t.Context(), durable.LoadOwner{Owner: "a"})
	require.NoError(t, err)
	// A receipt does not move the position, but it writes the owner's row.
	receipt := durable.TerminalReceipt{ID: "r", EffectID: "effect 1", Outcome: durable.Applied, Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1}}
	_, err = s.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "a", Receipt: receipt})
	require.NoError(t, err)
	receipt.ID = "another"
	_, err = bound.RecordReceipt(t.Context(), durable.RecordReceipt{Owner: "a", Receipt: receipt})
	var busy *store.BusyError
	require.ErrorAs(t, err, &busy)
	require.NoError(t, tx.Rollback(t.Context()))
}

// A write that waits for its own transaction is refused; reading is possible, and
// a body in a pool of one connection does not hang for ever.
func TestCallsInsideABodyDoNotHang(t *testing.T) {
	parallel(t)
	dsn := setting(suiteDatabase(t, serverDSN(t)), "pool_max_conns", "1")
	s := impatient(t, wiredTo(t, dsn, &wire{}, "cache_statement", nil, "a"))
	body := func(ctx context.Context, _ store.Backend) error {
		_, err := s.CommitOwner(ctx, commitTo("a", 0))
		assert.ErrorIs(t, err, store.ErrNestedTransaction)
		_, err = s.CommitOwner(context.Background(), commitTo("a", 0))
		assert.ErrorIs(t, err, countersign.ErrRetryable)
		_, err = s.LoadOwner(ctx, durable.LoadOwner{Owner: "a"})
		assert.ErrorIs(t, err, countersign.ErrRetryable)
		return nil
	}
	require.NoError(t, backendtest.WhileBusy(func() error { return s.Atomically(t.Context(), body) }))
}

// No session lock, and no setting that outlives its transaction.
func TestNoSessionState(t *testing.T) {
	files, err := filepath.Glob("*.go")
	require.NoError(t, err)
	steps, err := filepath.Glob("migrations/*.sql")
	require.NoError(t, err)
	locks := regexp.MustCompile(`(?i)pg_(try_)?advisory_(un)?lock`)
	settings := regexp.MustCompile("(?i)[\"`; ]SET (SESSION )?[a-z_]+ *(=|TO) ")
	ofFunction := regexp.MustCompile(`(?m)^SET .* AS \$\$$`) // these end with its call
	configs := regexp.MustCompile(`set_config\((?:[^()]|\([^()]*\))*\)`)
	for _, file := range append(files, steps...) {
		if strings.HasSuffix(file, "_test.go") {
			continue
		}
		text, err := os.ReadFile(file)
		require.NoError(t, err)
		assert.False(t, locks.Match(text), file)
		for _, found := range settings.FindAllString(ofFunction.ReplaceAllString(string(text), ""), -1) {
			assert.Regexp(t, `(?i)SET (position|receipt_id|next|revision|body|from_number|waiting_at) `, found, file) // of an UPDATE
		}
		for _, found := range configs.FindAllString(string(text), -1) {
			assert.Contains(t, found, ", true)", file)
		}
	}
}

// A table that gets a column under a warm pool does not disturb the next call.
func TestColumnAddedUnderAWarmPool(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	for _, mode := range modes {
		t.Run(mode, func(t *testing.T) {
			s := wiredTo(t, migratedDatabase(t, serverDSN(t)), &wire{}, mode, nil, "a")
			for at := range uint64(8) {
				_, err := s.CommitOwner(t.Context(), commitTo("a", at))
				require.NoError(t, err)
				mustRecover(t, s, "a")
			}
			for _, table := range []string{"owners", "history", "snapshots", "inbox", "outbox", "receipts"} {
				_, err := s.Pool().Exec(t.Context(), "ALTER TABLE countersign."+table+" ADD COLUMN later integer DEFAULT 7")
				require.NoError(t, err)
			}
			for at := uint64(8); at < 12; at++ {
				_, err := s.CommitOwner(t.Context(), commitTo("a", at))
				require.NoError(t, err)
				assert.Equal(t, at+1, mustRecover(t, s, "a").Position)
			}
		})
	}
}

// What is wrong with the database refuses no request: once it is mended, the same request succeeds.
func TestStateOfTheDatabaseRefusesNothing(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	config, err := pgxpool.ParseConfig(setting(inMode(migratedDatabase(t, serverDSN(t)), "cache_describe"), "pool_max_conns", "1"))
	require.NoError(t, err)
	var session atomic.Value // settings of the only connection, and of the one that replaces it if it breaks
	session.Store("")
	config.PrepareConn = func(ctx context.Context, conn *pgx.Conn) (bool, error) {
		_, err := conn.PgConn().Exec(ctx, session.Load().(string)).ReadAll()
		return !conn.IsClosed(), err // as after a cancellation; the pool would keep it
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	t.Cleanup(pool.Close)
	s, err := postgres.New(t.Context(), pool, &postgres.Options{BusyTimeout: patience})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	_, err = s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "a", Mode: durable.EventHistory})
	require.NoError(t, err)
	types := eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "noted", Schema: []byte("true")}}}
	_, err = s.RegisterEventTypes(t.Context(), types)
	require.NoError(t, err)
	log := eventlog.Log(countersign.Namespace{EventStore: "shop", Name: "eu"})
	requests := map[string]func() error{
		"commit": func() error {
			img, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: "a", Parts: &durable.Parts{}})
			if err == nil {
				_, err = s.CommitOwner(t.Context(), commitTo("a", img.Position))
			}
			return err
		},
		"append": func() error {
			_, err := s.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: log, Events: []eventlog.Event{{Type: "noted", Source: "a", Content: []byte("1")}}})
			return err
		},
		"transaction": func() error {
			return s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
				_, err := tx.CreateOwner(ctx, durable.CreateOwner{Owner: "b", Mode: durable.Snapshot})
				return err
			})
		},
	}
	for name, c := range map[string]struct{ wrong, session, mended string }{
		"a table is missing":  {"ALTER TABLE countersign.owners RENAME TO x; ALTER TABLE countersign.sequences RENAME TO y", "", "ALTER TABLE countersign.x RENAME TO owners; ALTER TABLE countersign.y RENAME TO sequences"},
		"a column is missing": {"ALTER TABLE countersign.owners RENAME fence TO x; ALTER TABLE countersign.sequences RENAME next TO y", "", "ALTER TABLE countersign.owners RENAME x TO fence; ALTER TABLE countersign.sequences RENAME y TO next"},
		"no schema":           {"ALTER SCHEMA countersign RENAME TO x", "", "ALTER SCHEMA x RENAME TO countersign"},
		"read only":           {"", "SELECT set_config('default_transaction_read_only', 'on', false)", "SELECT set_config('default_transaction_read_only', 'off', false)"},
		"no permission":       {"CREATE ROLE countersign_nobody", "SET SESSION AUTHORIZATION countersign_nobody", "RESET SESSION AUTHORIZATION; DROP ROLE countersign_nobody"},
	} {
		conn, err := pool.Acquire(t.Context())
		require.NoError(t, err)
		_, err = conn.Conn().PgConn().Exec(t.Context(), c.wrong).ReadAll()
		require.NoError(t, err, name)
		conn.Release()
		session.Store(c.session)
		for request, send := range requests {
			assert.Equal(t, countersign.ErrRetryable, countersign.KindOf(send()), "%s: %s", name, request)
		}
		session.Store("")
		conn, err = pool.Acquire(t.Context())
		require.NoError(t, err)
		_, err = conn.Conn().PgConn().Exec(t.Context(), c.mended).ReadAll()
		require.NoError(t, err, name)
		conn.Release()
		for request, send := range requests {
			assert.NoError(t, send(), "%s, mended: %s", name, request)
		}
	}
}

// Whoever locks a whole table is waited for as long as anybody else, in every call.
func TestLockedTable(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	testLockedTable(t, wired(t, &wire{}, "cache_statement", nil, "a"))
}

func testLockedTable(t *testing.T, patient *postgres.Store) {
	s := impatient(t, patient)
	commit := func(at uint64) error {
		return backendtest.WhileBusy(func() error { return errorOf(s.CommitOwner(t.Context(), commitTo("a", at))) })
	}
	require.NoError(t, commit(0)) // from now on the store guesses
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	defer func() { _ = tx.Rollback(context.Background()) }() // if a check fails
	_, err = tx.Exec(t.Context(), "LOCK TABLE countersign.inbox IN ACCESS EXCLUSIVE MODE")
	require.NoError(t, err)
	for name, call := range map[string]func() error{
		"commit": func() error { _, err := s.CommitOwner(t.Context(), commitTo("a", 1)); return err },
		"read":   func() error { _, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: "a"}); return err },
		"body": func() error {
			return s.InTx(t.Context(), func(ctx context.Context, tx *postgres.Tx) error {
				_, err := tx.CommitOwner(ctx, commitTo("a", 1))
				return err
			})
		},
	} {
		for range 2 { // then on a new connection, which must prepare the statements first
			// A call that waits for as long as a server may take to answer gets another error.
			require.ErrorAs(t, call(), new(*store.BusyError), name)
			for _, idle := range s.Pool().AcquireAllIdle(t.Context()) {
				require.NoError(t, idle.Conn().Close(t.Context()))
				idle.Release()
			}
		}
	}
	require.NoError(t, tx.Rollback(t.Context()))
	require.NoError(t, commit(1))
}
