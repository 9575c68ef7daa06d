package mongo_test

import (
	"context"
	"fmt"
	"strings"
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

// An unfencedStore has the collections and the versions from before the step that moves them.
type unfencedStore struct {
	*driver.Database
	t    *testing.T
	opts *mongo.Options
}

// newUnfencedStore returns a store that has answered one message.
func newUnfencedStore(t *testing.T, id string) unfencedStore {
	opts := &mongo.Options{Database: freshDatabase(t), BusyTimeout: patience}
	s := unfencedStore{callersClient(t, server(t)).Database(opts.Database), t, opts}
	require.False(t, s.hasAnswered(id))
	require.NoError(t, errorOf(s.Collection("countersign_schema").DeleteMany(t.Context(), bson.M{"_id": bson.M{"$gt": 4}})))
	return s
}

// hasAnswered migrates the store, and sends it a message.
func (s unfencedStore) hasAnswered(id string) bool {
	db, err := mongo.Open(s.t.Context(), server(s.t), s.opts)
	require.NoError(s.t, err)
	defer db.Close()
	isNew := false
	require.NoError(s.t, errorOf(once.Do(s.t.Context(), db, once.Message{Handler: "pay", ID: id}, func(context.Context, *mongo.Tx) (int, error) {
		isNew = true
		return 0, nil
	})))
	return !isNew
}

func (s unfencedStore) names() []string {
	names, err := s.ListCollectionNames(s.t.Context(), bson.D{})
	require.NoError(s.t, err)
	return names
}

// replace moves a collection of a store into s.
func (s unfencedStore) replace(name string, from unfencedStore, itsName string) {
	require.NoError(s.t, s.Client().Database("admin").RunCommand(s.t.Context(), bson.D{
		{Key: "renameCollection", Value: from.Name() + "." + itsName},
		{Key: "to", Value: s.Name() + "." + name},
		{Key: "dropTarget", Value: true},
	}).Err())
}

// requireRefusal migrates on a client, and requires that no collection is renamed.
func (s unfencedStore) requireRefusal(client *driver.Client, parts ...string) {
	before := s.names()
	err := mongo.Migrate(s.t.Context(), client, s.opts)
	require.ErrorAs(s.t, err, new(*store.UnusableError))
	for _, part := range parts {
		assert.ErrorContains(s.t, err, part)
	}
	require.ElementsMatch(s.t, before, s.names())
}

func TestMigrationRefusesTheLeftoversOfAnEarlierOne(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s, backup := newUnfencedStore(t, "1"), newUnfencedStore(t, "2")
	require.True(t, s.hasAnswered("1"))
	for _, name := range backup.names() { // as mongorestore --drop does
		s.replace(name, backup, name)
	}
	s.requireRefusal(s.Client(), "(countersign_rows_8, countersign_events_8)")
	require.NoError(t, s.Collection("countersign_events_8").Drop(t.Context()))
	s.requireRefusal(s.Client(), "(countersign_rows_8)")

	s.replace("countersign_rows_stray_a", s, "countersign_rows") // as a release without the refusal does
	s.requireRefusal(s.Client(), "(countersign_rows_8)", "rename countersign_rows_stray_a")
	require.NoError(t, s.Collection("countersign_rows_8").Drop(t.Context()))
	s.requireRefusal(s.Client(), "rename countersign_rows_stray_a")
	s.replace("countersign_rows_8", s, "countersign_rows_stray_a")
	assert.True(t, s.hasAnswered("2"))
}

func TestMigrationMergesARealStray(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := newUnfencedStore(t, "1")
	s.replace("countersign_rows_8", s, "countersign_rows")
	require.NoError(t, s.CreateCollection(t.Context(), "countersign_rows"))
	assert.True(t, s.hasAnswered("1"))
	assert.NotContains(t, strings.Join(s.names(), " "), "_stray_")
}

func TestMigrationWithTheStrictStableAPINamesTheCommand(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	s := newUnfencedStore(t, "1")
	s.requireRefusal(callersClient(t, server(t), func(o *options.ClientOptions) {
		o.SetServerAPIOptions(options.ServerAPI(options.ServerAPIVersion1).SetStrict(true))
	}), "countersign migrate")
}

func TestMigrationOnASmallPool(t *testing.T) {
	t.Parallel()
	for _, size := range []uint64{1, 2} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			t.Parallel()
			s := newUnfencedStore(t, "1")
			var lateFences atomic.Int64
			monitor := &event.CommandMonitor{Started: func(_ context.Context, e *event.CommandStartedEvent) {
				if name, _ := e.Command.Lookup("create").StringValueOK(); name != "" && !strings.Contains(name, "_fence_") {
					lateFences.Add(1)
				}
			}}
			client := callersClient(t, server(t), func(o *options.ClientOptions) { o.SetMaxPoolSize(size).SetMonitor(monitor) })
			require.NoError(t, mongo.Migrate(t.Context(), client, s.opts))
			assert.Zero(t, lateFences.Load(), "the second renaming must set each fence, or an old process could write before")
			assert.Error(t, errorOf(s.Collection("countersign_rows").InsertOne(t.Context(), bson.M{"turn": 1})))
			assert.True(t, s.hasAnswered("1"))
		})
	}
}
