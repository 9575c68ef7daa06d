package mongo_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// An append whose transaction fails for a passing reason at its second command is run
// again from the beginning: its events are there once.
func TestTransientErrorRepeatsTheAppend(t *testing.T) {
	s := made(t, withoutNotices, nil)
	registered(t, s)
	for i, through := range []string{"the store", "a transaction"} {
		fail(t, s, times(2), transientError)
		req := withReceipt(through, placed("a"), placed("b"))
		var res receipt.Result
		var err error
		if through == "the store" {
			res, err = s.AppendWithReceipt(t.Context(), req)
		} else {
			err = s.Atomically(t.Context(), func(ctx context.Context, tx store.Backend) (err error) {
				res, err = tx.AppendWithReceipt(ctx, req)
				return err
			})
		}
		require.NoError(t, err)
		assert.False(t, res.AlreadyRecorded)
		assert.True(t, res.AckSafe())
		assert.EqualValues(t, 2*i, res.Receipt.First)
		assert.Len(t, numbers(t, s), 2*i+2)
	}
}

// An append whose commit is not answered is unknown. With a receipt it is repeated as
// it is; without one, the error says where to look.
func TestUnknownCommitOfAnAppend(t *testing.T) {
	tier.Slow(t)
	s := made(t, withoutNotices, nil)
	registered(t, s)
	_, err := s.AppendEvents(t.Context(), appendOf(placed("a")))
	require.NoError(t, err)

	err = withUnknownCommits(t, s, func() error {
		return errorOf(s.AppendWithReceipt(t.Context(), withReceipt("o", placed("a"))))
	})
	var ofReceipt *receipt.UnknownOutcomeError
	require.ErrorAs(t, err, &ofReceipt)
	res, err := s.AppendWithReceipt(t.Context(), withReceipt("o", placed("a")))
	require.NoError(t, err)
	assert.True(t, res.AlreadyRecorded)
	assert.EqualValues(t, 1, res.Receipt.First)

	err = withUnknownCommits(t, s, func() error {
		return errorOf(s.AppendEvents(t.Context(), appendOf(placed("a"))))
	})
	var ofAppend *eventlog.UnknownOutcomeError
	require.ErrorAs(t, err, &ofAppend)
	assert.Equal(t, eventlog.OpAppend, ofAppend.Op)
	assert.EqualValues(t, 2, ofAppend.From)
	require.ErrorIs(t, err, countersign.ErrUnknownOutcome)
	// It is settled by the store itself.
	eventually(t, s, 3)

	// What writes nothing has no outcome.
	err = withUnknownCommits(t, s, func() error {
		return errorOf(s.AppendWithReceipt(t.Context(), withReceipt("o", placed("a"))))
	})
	require.ErrorIs(t, err, countersign.ErrRetryable)

	// A drop first measures the namespace. The commit of that read must not be the one that fails.
	failOnce := sync.OnceFunc(func() { fail(t, s, times(8), unanswered) })
	client := callersClient(t, server(t), func(o *options.ClientOptions) {
		o.SetMonitor(&event.CommandMonitor{Succeeded: func(_ context.Context, e *event.CommandSucceededEvent) {
			if e.CommandName == "bulkWrite" {
				failOnce()
			}
		}})
	})
	dropping, err := mongo.New(t.Context(), client, &mongo.Options{Database: s.Database().Name(), BusyTimeout: patience})
	require.NoError(t, err)
	defer dropping.Close()
	_, err = dropping.DropNamespace(t.Context(), europe)
	require.ErrorAs(t, err, &ofAppend)
	assert.Equal(t, eventlog.OpDropNamespace, ofAppend.Op)
	eventually(t, s, 0)
	require.NoError(t, dropping.Close())
}

// A caller that goes while its append is on its way learns an unknown outcome, and
// its group is finished without it.
func TestCallerGoesDuringTheAppend(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	var armed atomic.Bool
	ctx, cancel := context.WithCancel(t.Context())
	s := made(t, &mongo.Options{BusyTimeout: patience}, (&wire{send: func(command []byte) error {
		if named(command, "commitTransaction") && armed.CompareAndSwap(true, false) {
			cancel()
		}
		return nil
	}}).dial)
	registered(t, s)
	armed.Store(true)
	_, err := s.AppendWithReceipt(ctx, withReceipt("o", placed("a")))
	if err != nil {
		require.ErrorIs(t, err, countersign.ErrUnknownOutcome)
		require.ErrorIs(t, err, context.Canceled)
	}
	res, err := s.AppendWithReceipt(t.Context(), withReceipt("o", placed("a")))
	require.NoError(t, err)
	assert.True(t, res.AlreadyRecorded)
	assert.Len(t, numbers(t, s), 1)
	_, err = s.AppendWithReceipt(ctx, withReceipt("p", placed("a")))
	var notTaken *store.NotTakenError
	require.ErrorAs(t, err, &notTaken)
}

// storedOf counts the rows of a table.
func storedOf(t *testing.T, s *mongo.Store, table string) (rows int64) {
	t.Helper()
	for _, collection := range []string{"countersign_rows", "countersign_events"} {
		n, err := s.Database().Collection(collection).CountDocuments(t.Context(),
			bson.D{{Key: "_id", Value: bson.D{{Key: "$gte", Value: table + "\x00"}, {Key: "$lt", Value: table + "\x01"}}}})
		require.NoError(t, err)
		rows += n
	}
	return rows
}

// eventually waits until the sequence has so many events. Reading can fail until then.
func eventually(t *testing.T, s *mongo.Store, events int) {
	t.Helper()
	require.Eventually(t, func() bool {
		page, err := s.ReadEvents(t.Context(), eventlog.ReadEvents{Sequence: orders})
		return err == nil && len(page.Events) == events
	}, patience, 10*time.Millisecond)
}
