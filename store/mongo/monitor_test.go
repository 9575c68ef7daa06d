package mongo_test

import (
	"context"
	"sync/atomic"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/event"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

func TestNewRefusesAClientWithoutTheMonitor(t *testing.T) {
	t.Parallel()
	opts := &mongo.Options{Database: freshDatabase(t)}
	for _, monitor := range []*event.CommandMonitor{nil, {Started: func(context.Context, *event.CommandStartedEvent) {}}} {
		client, err := driver.Connect(options.Client().ApplyURI(server(t)).SetMonitor(monitor))
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, client.Disconnect(context.Background())) })
		require.NoError(t, mongo.Migrate(t.Context(), client, opts))

		_, err = mongo.New(t.Context(), client, opts)
		assert.ErrorAs(t, err, new(*store.UnusableError))
		assert.ErrorContains(t, err, "SetMonitor(mongo.Monitor(nil))")
	}
}

func TestMonitorPassesEventsOn(t *testing.T) {
	t.Parallel()
	var started, succeeded, failed atomic.Int64
	client := callersClient(t, server(t), func(o *options.ClientOptions) {
		o.SetMonitor(&event.CommandMonitor{
			Started:   func(context.Context, *event.CommandStartedEvent) { started.Add(1) },
			Succeeded: func(context.Context, *event.CommandSucceededEvent) { succeeded.Add(1) },
			Failed:    func(context.Context, *event.CommandFailedEvent) { failed.Add(1) },
		})
	})
	require.NoError(t, client.Ping(t.Context(), nil))
	require.Error(t, client.Database("admin").RunCommand(t.Context(), bson.M{"unknown": 1}).Err())
	assert.Equal(t, []int64{2, 1, 1}, []int64{started.Load(), succeeded.Load(), failed.Load()})
}

// A carelessHandler has written one document, and ignores all errors from then on.
type carelessHandler struct {
	ctx     context.Context
	session *driver.Session
	insert  func(ctx context.Context, id string)

	losesRequest, losesReply *atomic.Bool // of the next insert
}

// restart begins another transaction. The abort's context has ended, so the driver publishes no event for it.
func (h carelessHandler) restart(opts ...options.Lister[options.TransactionOptions]) {
	ended, cancel := context.WithCancel(context.Background())
	cancel()
	_ = h.session.AbortTransaction(ended)
	_ = h.session.StartTransaction(opts...)
}

var mishaps = map[string]func(carelessHandler){
	"none": func(h carelessHandler) { h.insert(h.ctx, "second") },
	"lost request": func(h carelessHandler) {
		h.losesRequest.Store(true)
		h.insert(h.ctx, "second")
	},
	"lost reply": func(h carelessHandler) {
		h.losesReply.Store(true)
		h.insert(h.ctx, "second")
	},
	"lost request in a new context": func(h carelessHandler) {
		h.losesRequest.Store(true)
		h.insert(driver.NewSessionContext(context.Background(), h.session), "second")
	},
	"duplicate key": func(h carelessHandler) { h.insert(h.ctx, "first") },
	"restart and write": func(h carelessHandler) {
		h.restart(mongo.TransactionOptions())
		h.insert(h.ctx, "second")
	},
	"restart without a write": func(h carelessHandler) { h.restart(mongo.TransactionOptions()) },
	"restart without options": func(h carelessHandler) { h.restart() },
}

// A delivery runs a handler in a transaction, and commits that together with a record of the library's, if any.
type delivery func(context.Context, *mongo.Store, once.Message, func(context.Context) (string, error)) error

var deliveries = map[string]delivery{
	"once.Do": func(ctx context.Context, s *mongo.Store, m once.Message, run func(context.Context) (string, error)) error {
		_, err := once.Do(ctx, s, m, func(ctx context.Context, _ *mongo.Tx) (string, error) { return run(ctx) })
		return err
	},
	"InTx": func(ctx context.Context, s *mongo.Store, _ once.Message, run func(context.Context) (string, error)) error {
		return s.InTx(ctx, func(ctx context.Context, _ *mongo.Tx) error {
			_, err := run(ctx)
			return err
		})
	},
	"once.In": func(ctx context.Context, s *mongo.Store, m once.Message, run func(context.Context) (string, error)) error {
		session, err := s.Client().StartSession()
		if err != nil {
			return err
		}
		defer session.EndSession(ctx)
		if err := session.StartTransaction(mongo.TransactionOptions()); err != nil {
			return err
		}
		ctx = driver.NewSessionContext(ctx, session)
		_, err = once.In(ctx, s.Tx(ctx), m, run)
		if commitErr := session.CommitTransaction(ctx); err == nil { // a careless caller commits after an error too
			return commitErr
		}
		return err
	},
}

func TestNoAnswerCommitsWithoutItsWrites(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	var losesRequest, losesReply atomic.Bool
	loseIf := func(loses *atomic.Bool) func([]byte) error {
		return func(command []byte) error {
			if named(command, "insert") && named(command, "own") && loses.Swap(false) {
				return errCut
			}
			return nil
		}
	}
	s := made(t, withoutNotices, (&wire{send: loseIf(&losesRequest), reply: loseIf(&losesReply)}).dial)
	own := ownCollection(t, s.Database())
	for way, deliver := range deliveries {
		for name, mishap := range mishaps {
			t.Run(way+"/"+name, func(t *testing.T) {
				message := once.Message{Handler: "h", ID: way + name}
				insert := func(ctx context.Context, id string) {
					_, _ = own.InsertOne(ctx, bson.M{"_id": message.ID + id, "message": message.ID})
				}
				runs := 0
				err := deliver(t.Context(), s, message, func(ctx context.Context) (string, error) {
					insert(ctx, "first")
					if runs++; runs == 1 {
						mishap(carelessHandler{ctx, driver.SessionFromContext(ctx), insert, &losesRequest, &losesReply})
					} else {
						insert(ctx, "second")
					}
					return "done", nil
				})
				assert.Equal(t, name == "none", err == nil && runs == 1, "%d runs: %v", runs, err)

				answer, readErr := s.ReadAnswer(t.Context(), message.Handler, message.ID)
				require.NoError(t, readErr)
				assert.Equal(t, err == nil && way != "InTx", answer != nil, "%v", err)
				written := countDocuments(t, own, bson.M{"message": message.ID})
				if err == nil {
					assert.Equal(t, 2, written)
				} else if way != "once.In" { // there, the caller can commit the handler's second transaction
					assert.Zero(t, written)
				}
			})
		}
	}
}

// A retry after a failover looks like this: the abort of the first attempt finds no server.
func TestTxJoinsTheTransactionAfterAnUnsentAbort(t *testing.T) {
	t.Parallel()
	s := made(t, nil, nil)
	ctx, session := session(t, s)
	require.NoError(t, session.StartTransaction(mongo.TransactionOptions()))
	require.NoError(t, createOwners(ctx, s.Tx(ctx), "a"))
	carelessHandler{session: session}.restart(mongo.TransactionOptions())
	require.NoError(t, createOwners(ctx, s.Tx(ctx), "a"))
	require.NoError(t, session.CommitTransaction(ctx))
}
