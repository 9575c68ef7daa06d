package mongo_test

import (
	"sync"
	"testing"

	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

func TestUnversionedStore(t *testing.T) {
	t.Parallel()
	uri := server(t)
	client := callersClient(t, uri)
	for _, isSharded := range []bool{false, true} {
		opts := &mongo.Options{Database: freshDatabase(t), BusyTimeout: patience}
		db := client.Database(opts.Database)
		empty := func(names ...string) {
			for _, name := range names {
				_, err := db.Collection(name).DeleteMany(t.Context(), bson.D{})
				require.NoError(t, err)
			}
		}
		require.NoError(t, mongo.Migrate(t.Context(), client, opts))
		if isSharded {
			require.NoError(t, mongo.ShardWithoutRouter(t.Context(), client, opts, nil))
		}
		all, err := db.ListCollectionNames(t.Context(), bson.D{})
		require.NoError(t, err)
		empty(all...)

		var processes sync.WaitGroup
		for range 4 {
			processes.Go(func() { assert.NoError(t, mongo.Migrate(t.Context(), client, opts)) })
		}
		processes.Wait()
		s, err := mongo.New(t.Context(), client, opts)
		require.NoError(t, err)
		_, err = s.CreateOwner(t.Context(), durable.CreateOwner{Owner: "a", Mode: durable.EventHistory})
		require.NoError(t, err)
		require.NoError(t, s.Close())

		empty("countersign_schema")
		problem := "countersign_sharded has documents"
		if !isSharded {
			problem = "an index was changed"
			indexes := db.Collection("countersign_rows").Indexes()
			specs, err := indexes.ListSpecifications(t.Context())
			require.NoError(t, err)
			own := specs[len(specs)-1]
			require.NoError(t, indexes.DropOne(t.Context(), own.Name))
			_, err = indexes.CreateOne(t.Context(), driver.IndexModel{Keys: own.KeysDocument, Options: options.Index().SetName(own.Name)})
			require.NoError(t, err)
		}
		err = mongo.Migrate(t.Context(), client, opts)
		require.ErrorAs(t, err, new(*store.UnusableError))
		assert.ErrorContains(t, err, "countersign_schema is empty")
		assert.ErrorContains(t, err, problem)
	}
}

func TestDatabaseThatIsEmptiedUnderAnOpenStore(t *testing.T) {
	t.Parallel()
	for name, empty := range map[string]func(*testing.T, *driver.Database){
		"dropped": func(t *testing.T, db *driver.Database) { require.NoError(t, db.Drop(t.Context())) },
		"deleted": func(t *testing.T, db *driver.Database) {
			all, err := db.ListCollectionNames(t.Context(), bson.D{})
			require.NoError(t, err)
			for _, name := range all {
				require.NoError(t, errorOf(db.Collection(name).DeleteMany(t.Context(), bson.D{})))
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			opts := &mongo.Options{Database: freshDatabase(t), BusyTimeout: patience}
			db := callersClient(t, server(t)).Database(opts.Database)
			backendtest.EmptiedTables(t, func(t *testing.T) store.Backend {
				s, err := mongo.Open(t.Context(), server(t), opts)
				require.NoError(t, err)
				t.Cleanup(func() { assert.NoError(t, s.Close()) })
				return s
			}, func(t *testing.T) { empty(t, db) })
		})
	}
}
