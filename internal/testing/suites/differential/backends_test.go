package differential

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/reuse"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/storetest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A test runs on allBackends only if its subject depends on the database: the user's transactions, races, size limits,
// or a driver's optional interfaces. The rules of a domain run on memory.
var allBackends = []string{"memory", "sqlite", "postgres", "mongo"}

// newOpener returns the opener of an empty database. On a server, that database is borrowed from package reuse.
func newOpener(t *testing.T, backend string) storetest.Opener {
	switch backend {
	case "postgres":
		dsn := reuse.PostgresAddress(t)
		return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			return postgres.Open(ctx, dsn, &postgres.Options{Clock: o.Clock})
		}
	case "mongo":
		uri, name := reuse.MongoDatabase(t)
		return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			return mongo.Open(ctx, uri, &mongo.Options{Database: name, BusyTimeout: time.Minute, Clock: o.Clock})
		}
	}
	return harnessOf(t, backend).New(t)
}

// openStore opens a store until the test ends. clock can be nil.
func openStore(t *testing.T, open storetest.Opener, clock countersign.Clock) storetest.Backend {
	db, err := open(t.Context(), storetest.OpenOptions{Clock: clock})
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	return db
}

func openEmpty(t *testing.T, backend string) storetest.Backend {
	return openStore(t, newOpener(t, backend), nil)
}

// onEachDatabase runs a test on an empty database of each kind.
func onEachDatabase(t *testing.T, test func(t *testing.T, db storetest.Backend)) {
	for _, backend := range allBackends {
		t.Run(backend, func(t *testing.T) { test(t, openEmpty(t, backend)) })
	}
}
