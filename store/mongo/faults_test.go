package mongo_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store"
	rowdriver "github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// made is a store on a fresh database with owners in it, through a client with
// options. Its busy timeout is patience.
func made(t *testing.T, opts *mongo.Options, with func(*options.ClientOptions), owners ...string) *mongo.Store {
	t.Helper()
	uri := server(t)
	all := mongo.Options{}
	if opts != nil {
		all = *opts
	}
	all.BusyTimeout = patience
	all.Database = serverDatabases(t).take(t)
	first, err := mongo.Open(t.Context(), uri, &all)
	require.NoError(t, err)
	backendtest.MakeID(t, first)
	for _, owner := range owners {
		_, err := first.CreateOwner(t.Context(), durable.CreateOwner{Owner: owner, Mode: durable.EventHistory})
		require.NoError(t, err)
	}
	if with == nil {
		t.Cleanup(func() { assert.NoError(t, first.Close()) })
		return first
	}
	require.NoError(t, first.Close())
	s, err := mongo.New(t.Context(), callersClient(t, uri, with), &all)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	return s
}

// withoutNotices is for tests that count commands or failures: notices are written in the background.
var withoutNotices = &mongo.Options{PollOnly: true}

// impatient returns a store with a short busy timeout on the database of s. It is for calls that must give up.
func impatient(t *testing.T, s *mongo.Store) *mongo.Store {
	t.Helper()
	short, err := mongo.New(t.Context(), s.Client(), &mongo.Options{Database: s.Database().Name(), BusyTimeout: 100 * time.Millisecond})
	require.NoError(t, err)
	t.Cleanup(func() { _ = short.Close() })
	return short
}

func commitTo(owner string, at uint64) durable.Commit {
	return durable.Commit{
		Owner:            owner,
		ExpectedPosition: at,
		Inbox:            durable.Inbox{ID: fmt.Sprintf("message %d", at+1), Fingerprint: []byte("sum")},
		State:            durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte("event")}),
		Effects:          []durable.Intent{{ID: fmt.Sprintf("effect %d", at+1), Payload: durable.Payload{SchemaVersion: 1, CodecVersion: 1}}},
	}
}

// fail lets the server fail commands, until the test ends. A server without test
// commands fails the test: the promise would go unproved. It hits all
// clients, so the test must not be parallel.
func fail(t *testing.T, s *mongo.Store, mode any, data bson.D) {
	t.Helper()
	admin := s.Client().Database("admin")
	set := func(mode any) error {
		return admin.RunCommand(context.Background(), bson.D{{Key: "configureFailPoint", Value: "failCommand"}, {Key: "mode", Value: mode}, {Key: "data", Value: data}}).Err()
	}
	require.NoError(t, set(mode), "the server needs test commands: mongod --setParameter enableTestCommands=1")
	t.Cleanup(func() { assert.NoError(t, set("off")) })
}

func times(n int) bson.D { return bson.D{{Key: "times", Value: n}} }

var transientError = bson.D{
	{Key: "failCommands", Value: bson.A{"bulkWrite"}}, {Key: "errorCode", Value: 112},
	{Key: "errorLabels", Value: bson.A{"TransientTransactionError"}},
}

// A commit whose reply is lost is settled by repeating commitTransaction, and
// unknown only if no reply comes at all. Its repetition learns what happened.
func TestLostCommitReply(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	for _, carriedOut := range []bool{false, true} {
		for _, lost := range []int64{1, 3, 1000} {
			t.Run(fmt.Sprintf("carried out %v, %d lost", carriedOut, lost), func(t *testing.T) {
				var left atomic.Int64
				lose := func(command []byte) error {
					if named(command, "commitTransaction") && left.Add(-1) >= 0 {
						return errCut
					}
					return nil
				}
				w := &wire{send: lose}
				if carriedOut {
					w = &wire{reply: lose}
				}
				s := made(t, &mongo.Options{BusyTimeout: patience}, w.dial, "a")
				left.Store(lost)
				res, err := s.CommitOwner(t.Context(), commitTo("a", 0))
				if lost < 1000 {
					require.NoError(t, err)
					assert.Equal(t, durable.Committed{Through: 1}, res)
				} else {
					var unknown *durable.UnknownOutcomeError
					require.ErrorAs(t, err, &unknown)
					assert.ErrorIs(t, err, countersign.ErrUnknownOutcome)
					assert.Equal(t, "commit", unknown.Op)
					assert.False(t, res.AckSafe())
				}
				// The server may still hold the transaction, whose commit never came.
				// The store commits it as soon as it can.
				left.Store(0)
				res, err = s.CommitOwner(t.Context(), commitTo("a", 0))
				require.NoError(t, err)
				assert.Equal(t, durable.Committed{Through: 1, Duplicate: true}, res)
				img, err := durable.Recover(t.Context(), s, "a")
				require.NoError(t, err)
				assert.Len(t, img.Outbox, 1)
			})
		}
	}
}

var unanswered = bson.D{
	{Key: "failCommands", Value: bson.A{"commitTransaction"}}, {Key: "errorCode", Value: 50},
	{Key: "errorLabels", Value: bson.A{"UnknownTransactionCommitResult"}},
}

// withUnknownCommits runs call while the server answers no commit, and returns when the store has settled them.
func withUnknownCommits(t *testing.T, s *mongo.Store, call func() error) error {
	t.Helper()
	fail(t, s, "alwaysOn", unanswered)
	err := call()
	fail(t, s, "off", unanswered)
	backendtest.Await(t, "the end of all sessions", func() bool { return mongo.OpenTransactions(s) == 0 })
	return err
}

// Close does not wait for a server that never says what became of a commit.
func TestCloseEndsTheSettling(t *testing.T) {
	tier.Slow(t)
	s := made(t, &mongo.Options{BusyTimeout: patience}, func(*options.ClientOptions) {}, "a")
	fail(t, s, "alwaysOn", unanswered)
	_, err := s.CommitOwner(t.Context(), commitTo("a", 0))
	require.ErrorIs(t, err, countersign.ErrUnknownOutcome)
	// The settling would end by itself after a minute.
	started := time.Now()
	require.NoError(t, s.Close())
	assert.Less(t, time.Since(started), 50*time.Second)
}

func TestUnknownCommitOfATransaction(t *testing.T) {
	t.Parallel()
	var left atomic.Int64
	s := made(t, &mongo.Options{BusyTimeout: patience}, (&wire{reply: func(command []byte) error {
		if named(command, "commitTransaction") && left.Add(-1) >= 0 {
			return errCut
		}
		return nil
	}}).dial, "a")
	left.Store(1000)
	var res durable.Committed
	err := s.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) (err error) {
		res, err = tx.CommitOwner(ctx, commitTo("a", 0))
		return err
	})
	left.Store(0)
	var unknown *durable.UnknownOutcomeError
	require.ErrorAs(t, err, &unknown)
	assert.Equal(t, "transaction", unknown.Op)
	assert.False(t, res.AckSafe())
	res, err = s.CommitOwner(t.Context(), commitTo("a", 0))
	require.NoError(t, err)
	assert.Equal(t, durable.Committed{Through: 1, Duplicate: true}, res)
}

// A transaction that fails for a passing reason is run again from the beginning:
// its events are there once, and the caller's slices are as they were.
func TestTransientErrorRepeatsTheWholeTransaction(t *testing.T) {
	for _, through := range []string{"the store", "a transaction"} {
		t.Run(through, func(t *testing.T) {
			s := made(t, withoutNotices, nil, "a")
			c := commitTo("a", 0)
			c.State.AppendEvents = append(c.State.AppendEvents, c.State.AppendEvents[0], c.State.AppendEvents[0])
			before := c.Clone()
			fail(t, s, times(2), transientError)
			bodies := 0
			var res durable.Committed
			var err error
			if through == "the store" {
				res, err = s.CommitOwner(t.Context(), c)
			} else {
				err = s.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) (err error) {
					bodies++
					res, err = tx.CommitOwner(ctx, c)
					return err
				})
				assert.Equal(t, 3, bodies)
			}
			require.NoError(t, err)
			assert.EqualValues(t, 3, res.Through)
			assert.True(t, res.AckSafe())
			assert.Equal(t, before, c.Clone(), "the caller's slices are as they were")
			img, err := durable.Recover(t.Context(), s, "a")
			require.NoError(t, err)
			assert.Len(t, img.History, 3)
			assert.Len(t, img.Outbox, 1)
		})
	}
}

// A transaction that can't succeed ends with its caller's context, or with the
// busy timeout.
func TestPermanentTransientErrorEnds(t *testing.T) {
	tier.Slow(t)
	for _, through := range []string{"the store", "a transaction"} {
		t.Run(through, func(t *testing.T) {
			s := made(t, nil, nil, "a")
			send := func(ctx context.Context, s *mongo.Store) error {
				if through == "the store" {
					_, err := s.CommitOwner(ctx, commitTo("a", 0))
					return err
				}
				return s.Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
					_, err := tx.CommitOwner(ctx, commitTo("a", 0))
					return err
				})
			}
			fail(t, s, "alwaysOn", transientError)
			ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
			defer cancel()
			started := time.Now()
			err := send(ctx, s)
			assert.Less(t, time.Since(started), patience/2)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			assert.True(t, errors.Is(err, countersign.ErrRetryable) || errors.Is(err, countersign.ErrUnknownOutcome), "%v", err)

			err = send(t.Context(), impatient(t, s))
			var busy *store.BusyError
			require.ErrorAs(t, err, &busy)
			img, err := s.LoadOwner(t.Context(), durable.LoadOwner{Owner: "a"})
			require.NoError(t, err)
			assert.Zero(t, img.Position)
		})
	}
}

// A context that ends while the commit is under way gives no wrong result.
func TestContextEndedDuringTheCommit(t *testing.T) {
	t.Parallel()
	var armed atomic.Bool
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s := made(t, nil, (&wire{send: func(command []byte) error {
		if named(command, "commitTransaction") && armed.CompareAndSwap(true, false) {
			cancel()
			return errCut
		}
		return nil
	}}).dial, "a")
	armed.Store(true)
	res, err := s.CommitOwner(ctx, commitTo("a", 0))
	if err != nil {
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorIs(t, err, countersign.ErrUnknownOutcome)
	}
	again, repeated := s.CommitOwner(t.Context(), commitTo("a", 0))
	require.NoError(t, repeated)
	assert.EqualValues(t, 1, again.Through)
	if err == nil {
		assert.Equal(t, durable.Committed{Through: 1}, res)
		assert.True(t, again.Duplicate)
	}
}

// A record that contradicts the owner's row is never taken for a duplicate.
func TestNewRowThatExists(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := made(t, nil, nil, "a")
	rows := s.Database().Collection("countersign_rows")
	var owner struct {
		ID string `bson:"_id"`
	}
	require.NoError(t, s.Database().Collection("countersign_events").FindOne(t.Context(), bson.D{{Key: "owner_id", Value: "a"}}).Decode(&owner))
	key := strings.TrimPrefix(owner.ID, "owners")
	_, err := rows.InsertOne(t.Context(), bson.D{{Key: "_id", Value: "history" + key + "8000000000000001\x00"}})
	require.NoError(t, err)
	_, err = s.CommitOwner(t.Context(), commitTo("a", 0))
	var exists *rowdriver.ExistsError
	require.ErrorAs(t, err, &exists)
	assert.Equal(t, "history", exists.Table)
	var bulk driver.ClientBulkWriteException
	require.ErrorAs(t, err, &bulk, "the driver's error is underneath")
}
