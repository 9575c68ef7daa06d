package mongo_test

import (
	"bytes"
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// The programs in this file have many transactions at once, but are healthy. A plain limit on open transactions would
// stop each of them.

// withPool gives the store a client of the user's, with a pool of a size.
func withPool(size uint64) func(*options.ClientOptions) {
	return func(o *options.ClientOptions) { o.SetMaxPoolSize(size) }
}

// handleMessage runs a handler for a new message.
func handleMessage(ctx context.Context, s *mongo.Store, id string, handle func(context.Context, *mongo.Tx) error) error {
	message := once.Message{Handler: "crowd", ID: id, PublishedNow: true}
	_, err := once.Do(ctx, s, message, func(ctx context.Context, tx *mongo.Tx) (string, error) {
		return id, handle(ctx, tx)
	})
	return err
}

// repeatIfSlow calls a transaction again after a retryable error. The tests' server ends each transaction after ten
// seconds, which a crowd on a slow machine can exceed.
func repeatIfSlow(transact func() error) error {
	for attempt := 1; ; attempt++ {
		err := transact()
		if attempt == 5 || !errors.Is(mongo.Classify(err), countersign.ErrRetryable) {
			return err
		}
	}
}

// runTogether begins many transactions, and calls inside in each of them once all are open. Every second transaction
// has sent commands by then, and the others have sent none.
func runTogether(t *testing.T, s *mongo.Store, count int, inside func(ctx context.Context, id string) error) {
	t.Helper()
	var opening, running sync.WaitGroup
	opening.Add(count)
	for n := range count {
		running.Go(func() {
			id := strconv.Itoa(n)
			noteOpen := sync.OnceFunc(opening.Done)
			defer noteOpen()
			body := func(ctx context.Context, _ *mongo.Tx) error {
				noteOpen()
				opening.Wait()
				return inside(ctx, id)
			}
			assert.NoError(t, repeatIfSlow(func() error {
				if n%2 == 0 {
					return handleMessage(t.Context(), s, id, body)
				}
				return s.InTx(t.Context(), body)
			}))
		})
	}
	running.Wait()
}

// Each transaction waits for another system, which answers only when all are open. The user's other code uses the
// same client meanwhile.
func TestTransactionsThatWaitElsewhereAreAllOpenAtOnce(t *testing.T) {
	tier.Slow(t)
	for name, c := range map[string]struct {
		client       func(*options.ClientOptions)
		transactions int
	}{"the store's client": {nil, 500}, "a small pool": {withPool(4), 150}, "a large pool": {withPool(200), 150}} {
		t.Run(name, func(t *testing.T) {
			s := made(t, nil, c.client)
			own := s.Database().Collection("own")
			require.NoError(t, errorOf(own.InsertOne(t.Context(), bson.D{})))
			runTogether(t, s, c.transactions, func(ctx context.Context, id string) error {
				if err := s.Client().Ping(t.Context(), nil); err != nil {
					return err
				}
				return errorOf(own.InsertOne(ctx, bson.M{"_id": id}))
			})
			count, err := own.CountDocuments(t.Context(), bson.D{})
			require.NoError(t, err)
			assert.EqualValues(t, c.transactions+1, count)
		})
	}
}

func TestHandlersOfACrowdCanUseTheStoreOutsideTheirTransactions(t *testing.T) {
	tier.Slow(t)
	s := made(t, nil, nil)
	runTogether(t, s, 150, func(_ context.Context, id string) error {
		if _, err := s.ListQueues(t.Context()); err != nil {
			return err
		}
		result := make(chan error)
		go func() {
			result <- handleMessage(t.Context(), s, "inner-"+id, func(context.Context, *mongo.Tx) error { return nil })
		}()
		return <-result
	})
}

// A jam is a store whose open transactions all wait for the answer to a command. Its pool has room for more.
type jam struct {
	*mongo.Store
	beats   chan struct{} // gets a value for some of the heartbeat's commands
	release func()        // lets the commands go on, and waits for their transactions
}

// newJam lets more commands hang than the driver's default pool has connections.
func newJam(t *testing.T) jam {
	const commands = 110
	j := jam{beats: make(chan struct{})}
	hanging := make(chan struct{})
	isReleased := make(chan struct{})
	w := &wire{send: func(command []byte) error {
		switch {
		case bytes.Contains(command, []byte("jammed")):
			select {
			case hanging <- struct{}{}:
				<-isReleased
			case <-isReleased:
			}
		case bytes.Contains(command, []byte("coordination")):
			select {
			case j.beats <- struct{}{}:
			default:
			}
		}
		return nil
	}}
	j.Store = made(t, withoutNotices, func(o *options.ClientOptions) { w.dial(o.SetMaxPoolSize(2 * commands)) })
	var running sync.WaitGroup
	j.release = sync.OnceFunc(func() {
		close(isReleased)
		running.Wait()
	})
	t.Cleanup(j.release)

	// All transactions are open before the first sends its command.
	var opening sync.WaitGroup
	opening.Add(commands)
	for n := range commands {
		noteOpen := sync.OnceFunc(opening.Done)
		running.Go(func() {
			body := func(ctx context.Context, tx *mongo.Tx) error {
				noteOpen()
				opening.Wait()
				return relay.Send(ctx, tx, relay.Message{Kind: "jammed", Key: "jammed-" + strconv.Itoa(n)})
			}
			assert.NoError(t, repeatIfSlow(func() error { return j.InTx(context.Background(), body) }))
		})
	}
	for range commands {
		<-hanging
	}
	return j
}

func TestJobsRenewalsAndHeartbeatsDoNotWaitForACrowd(t *testing.T) {
	tier.Slow(t)
	j := newJam(t)
	kind := occurrence.Define[int]("book", occurrence.JobOptions{})
	worker := occurrence.NewWorker(j.Store, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.HandleTx(kind, worker, j.Store, func(context.Context, *mongo.Tx, int, occurrence.Claimed) error {
		return nil
	})
	plain := occurrence.Define[int]("mail", occurrence.JobOptions{})
	plain.Handle(worker, func(ctx context.Context, _ int, job occurrence.Claimed) error {
		renewal := occurrence.RenewLease{Scope: job.Scope, Lease: job.Lease, Length: time.Minute}
		if _, err := j.RenewLease(t.Context(), renewal); err != nil {
			return err
		}
		return j.InTx(ctx, func(context.Context, *mongo.Tx) error { return nil })
	})
	for _, k := range []*occurrence.Job[int]{kind, plain} {
		require.NoError(t, errorOf(k.Record(t.Context(), j.Store, 1, &occurrence.RecordOptions{ID: "a"})))
	}
	require.NoError(t, errorOf(worker.RunDue(t.Context())))
	for _, k := range []*occurrence.Job[int]{kind, plain} {
		status, err := k.Ref("a").Read(t.Context(), j.Store)
		require.NoError(t, err)
		assert.Equal(t, occurrence.Completed, status.State, status.LastError)
	}
	<-j.beats
	j.release()
}
