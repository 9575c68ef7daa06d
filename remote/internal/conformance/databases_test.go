package conformance

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/require"
)

// patience is the busy timeout of stores with many writers on a slow machine.
const patience = time.Minute

// An openStore opens another handle on a database, for another server.
type openStore func(ctx context.Context, o storetest.OpenOptions) (store.Backend, error)

// A newDatabase returns an empty database, which lasts until t ends.
type newDatabase func(t storetest.T) openStore

func inMemory(*testing.T) newDatabase {
	return func(storetest.T) openStore {
		medium := memory.NewMedium()
		return func(_ context.Context, o storetest.OpenOptions) (store.Backend, error) {
			return memory.OpenWith(medium, &memory.Options{Clock: o.Clock, Telemetry: o.Telemetry, Keys: o.Keys}), nil
		}
	}
}

func onSQLite(*testing.T) newDatabase {
	return func(t storetest.T) openStore {
		path := filepath.Join(t.TempDir(), "test.db")
		return func(ctx context.Context, o storetest.OpenOptions) (store.Backend, error) {
			return sqlite.Open(ctx, path, &sqlite.Options{Clock: o.Clock, Telemetry: o.Telemetry, Keys: o.Keys, BusyTimeout: patience})
		}
	}
}

func onPostgres(t *testing.T) newDatabase {
	dsn := serverenv.Postgres.Address(t)
	return func(t storetest.T) openStore {
		schema := randomName()
		t.Cleanup(func() {
			ctx := context.Background()
			db, err := postgres.Open(ctx, dsn, &postgres.Options{Schema: schema})
			require.NoError(t, err)
			_, err = db.Pool().Exec(ctx, "DROP SCHEMA "+schema+" CASCADE")
			require.NoError(t, err)
			require.NoError(t, db.Close())
		})
		return func(ctx context.Context, o storetest.OpenOptions) (store.Backend, error) {
			return postgres.Open(ctx, dsn, &postgres.Options{Schema: schema, Clock: o.Clock, Telemetry: o.Telemetry, Keys: o.Keys, BusyTimeout: patience})
		}
	}
}

func onMongo(t *testing.T) newDatabase {
	uri := serverenv.Mongo.Address(t)
	return func(t storetest.T) openStore {
		name := randomName()
		t.Cleanup(func() {
			ctx := context.Background()
			db, err := mongo.Open(ctx, uri, &mongo.Options{Database: name})
			require.NoError(t, err)
			require.NoError(t, db.Database().Drop(ctx))
			require.NoError(t, db.Close())
		})
		return func(ctx context.Context, o storetest.OpenOptions) (store.Backend, error) {
			return mongo.Open(ctx, uri, &mongo.Options{Database: name, Clock: o.Clock, Telemetry: o.Telemetry, Keys: o.Keys, BusyTimeout: patience})
		}
	}
}

func randomName() string { return fmt.Sprintf("conformance_%x", rand.Uint64()) }
