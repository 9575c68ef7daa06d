package mongo_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo/writeconcern"
)

func openOnCluster(t *testing.T, uri string) *mongo.Store {
	t.Helper()
	// Notices would tell a router the time, and hide a stale snapshot.
	s, err := mongo.Open(t.Context(), uri, &mongo.Options{BusyTimeout: patience, PollOnly: true})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

func TestClusterRoutersSeeEachOthersCommits(t *testing.T) {
	tier.Thorough(t)
	t.Parallel()
	cluster := clusters.StartSharded(t)
	cluster.Routers[0].Run("enableSharding", mongo.DefaultDatabase, bson.M{"primaryShard": cluster.Shards[0]})
	cluster.Routers[0].Run("enableSharding", "shop", bson.M{"primaryShard": cluster.Shards[1]})
	ctx := t.Context()
	a := openOnCluster(t, cluster.Routers[0].URI())
	b := openOnCluster(t, cluster.Routers[1].URI())
	own := ownCollection(t, a.Client().Database("shop"))
	load := func(ctx context.Context, db store.Backend, id string) error {
		_, err := db.LoadOwner(ctx, durable.LoadOwner{Owner: id})
		return err
	}
	// Each function needs the owner that the other router has just created.
	for name, use := range map[string]func(id string) error{
		"read": func(id string) error { return load(ctx, b, id) },
		"write": func(id string) error {
			_, err := b.CommitOwner(ctx, commitTo(id, 0))
			return err
		},
		"InTx": func(id string) error {
			return b.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error { return load(ctx, tx, id) })
		},
		"Tx": func(id string) error {
			return callersTx{b}.Atomically(ctx, func(ctx context.Context, tx store.Backend) error { return load(ctx, tx, id) })
		},
	} {
		t.Run(name, func(t *testing.T) {
			for n := range 10 {
				id := fmt.Sprint(name, n)
				_, err := a.CreateOwner(ctx, durable.CreateOwner{Owner: id, Mode: durable.EventHistory})
				require.NoError(t, err)
				require.NoError(t, use(id))
			}
		})
	}
	t.Run("a handler's document on another shard", func(t *testing.T) {
		for n := range 10 {
			_, err := own.InsertOne(ctx, bson.M{"_id": n})
			require.NoError(t, err)
			_, err = once.Do(ctx, b, once.Message{Handler: "h", ID: fmt.Sprint(n)}, func(ctx context.Context, _ *mongo.Tx) (bool, error) {
				return true, b.Client().Database("shop").Collection(own.Name()).FindOneAndDelete(ctx, bson.M{"_id": n}).Err()
			})
			require.NoError(t, err)
		}
	})
	t.Run("the user's read outside a transaction", func(t *testing.T) {
		written := ownCollection(t, a.Database())
		read := b.Database().Collection(written.Name())
		for n := range 10 {
			require.NoError(t, a.InTx(ctx, func(ctx context.Context, _ *mongo.Tx) error {
				_, err := written.InsertOne(ctx, bson.M{"_id": n})
				return err
			}))
			require.NoError(t, read.FindOne(ctx, bson.M{"_id": n}).Err())
		}
	})
	t.Run("a locked owner is passed over", func(t *testing.T) {
		tx, release := hold(t, a)
		defer release()
		_, err := tx.CommitOwner(ctx, commitTo("write0", 1))
		require.NoError(t, err)
		claimed, err := b.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r", Owners: 10})
		require.NoError(t, err)
		assert.Len(t, claimed, 9)
	})
}

func TestClusterReportsOnlyWhatSurvivesFailover(t *testing.T) {
	t.Parallel()
	set := clusters.StartReplicaSet(t)
	ctx := t.Context()
	s := openOnCluster(t, set.URI())
	registered(t, s)
	own := ownCollection(t, s.Database())
	deliver := func(ctx context.Context, id string) error {
		_, err := once.Do(ctx, s, once.Message{Handler: "h", ID: id}, func(ctx context.Context, _ *mongo.Tx) (bool, error) {
			_, err := own.InsertOne(ctx, bson.M{"message": id})
			return true, err
		})
		return err
	}
	require.NoError(t, deliver(ctx, "kept"))
	commit := commitTo("a", 0)
	commit.Create = true
	scope := countersign.DefaultScope()
	observer, err := s.ClaimObserver(ctx, eventlog.ClaimObserver{Key: eventlog.ObserverKey{Sequence: orders, Name: "o"}, Holder: "first"})
	require.NoError(t, err)

	// Only the primary gets this transaction, as after a commit whose caller has given up.
	set.Cut()
	inside, session := session(t, s)
	require.NoError(t, session.StartTransaction(mongo.TransactionOptions().SetWriteConcern(writeconcern.W1())))
	tx := s.Tx(inside)
	kept, err := tx.ReadAnswer(ctx, "h", "kept")
	require.NoError(t, err)
	lost := kept.Record
	lost.ID = "lost"
	require.NoError(t, errors.Join(
		tx.RecordAnswer(ctx, lost),
		tx.Record(ctx, "mail", "1", 1),
		errorOf(tx.CommitOwner(ctx, commit)),
		errorOf(tx.AppendWithReceipt(ctx, withReceipt("o", placed("a")))),
		errorOf(tx.SaveObserver(ctx, eventlog.SaveObserver{Key: observer.Key, Fence: observer.Fence, Release: true})),
		errorOf(tx.ClaimObserver(ctx, eventlog.ClaimObserver{Key: observer.Key, Holder: "second"})),
		session.CommitTransaction(ctx),
	))

	var asking sync.WaitGroup
	for name, isReported := range map[string]func(context.Context) bool{
		"duplicate message": func(ctx context.Context) bool { return once.AckSafe(deliver(ctx, "lost")) },
		"duplicate commit":  func(ctx context.Context) bool { return errorOf(s.CommitOwner(ctx, commit)) == nil },
		"duplicate append": func(ctx context.Context) bool {
			return errorOf(s.AppendWithReceipt(ctx, withReceipt("o", placed("a")))) == nil
		},
		"duplicate job": func(ctx context.Context) bool {
			return s.InTx(ctx, func(ctx context.Context, tx *mongo.Tx) error { return tx.Record(ctx, "mail", "1", 1) }) == nil
		},
		"refusal": func(ctx context.Context) bool {
			_, err := s.SaveObserver(ctx, eventlog.SaveObserver{Key: observer.Key, Fence: observer.Fence})
			return !errors.Is(err, countersign.ErrRetryable)
		},
		"owner": func(ctx context.Context) bool { return errorOf(s.LoadOwner(ctx, durable.LoadOwner{Owner: "a"})) == nil },
		"answer": func(ctx context.Context) bool {
			answer, _ := s.ReadAnswer(ctx, "h", "lost")
			return answer != nil
		},
		"event": func(ctx context.Context) bool {
			page, _ := s.ReadEvents(ctx, eventlog.ReadEvents{Sequence: orders})
			return len(page.Events) > 0
		},
		"effect": func(ctx context.Context) bool {
			claimed, _ := s.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
			return len(claimed) > 0
		},
		"job": func(ctx context.Context) bool {
			claimed, _ := s.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: "w"})
			return len(claimed) > 0
		},
	} {
		asking.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, 2*time.Second) // a right call may wait for ever
			defer cancel()
			assert.False(t, isReported(ctx), "%s: no majority has it", name)
		})
	}
	asking.Wait()

	set.FailOver()
	for _, id := range []string{"kept", "lost"} {
		clusters.Await(t, "a delivery", func() bool { return deliver(ctx, id) == nil })
		assert.Equal(t, 1, countDocuments(t, own, bson.M{"message": id}), id)
	}
	violations, err := storeadmin.Verify(ctx, s.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, violations)
}

func errorOf[T any](_ T, err error) error { return err }
