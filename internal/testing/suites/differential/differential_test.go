// Package differential compares the stores of this module with each other.
package differential

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/countersign/countersign/storetest"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	driver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// Run the same random histories on the embedded stores, and then on all four, and
// compare what they hold. The flag -rapid.checks sets the number of histories.
func TestStoresHoldTheSame(t *testing.T) {
	t.Run("embedded", func(t *testing.T) {
		storetest.Differ(t, map[string]storetest.Harness{"memory": memoryHarness(), "sqlite": sqliteHarness()})
	})
	t.Run("all", func(t *testing.T) {
		stores := map[string]storetest.Harness{}
		for _, backend := range allBackends {
			stores[backend] = harnessOf(t, backend)
		}
		inRounds(t, func(t *testing.T) { storetest.Differ(t, stores) })
	})
}

// inRounds splits the histories between several databases. The MongoDB substitute that
// the tests may start scans the whole collection for each range query, so it gets slow
// with many records.
func inRounds(t *testing.T, differ func(t *testing.T)) {
	const each = 25
	checks := flag.Lookup("rapid.checks")
	before := checks.Value.String()
	defer func() { _ = checks.Value.Set(before) }()
	all, err := strconv.Atoi(before)
	if err != nil {
		t.Fatal(err)
	}
	switch {
	case !tier.IsThorough():
		all = min(all, each) // the embedded stores have compared more
	case before == checks.DefValue:
		all = 200
	}
	for done := 0; done < all && !t.Failed(); done += each {
		_ = checks.Value.Set(strconv.Itoa(min(each, all-done)))
		t.Run(fmt.Sprintf("after %d", done), differ)
	}
}

// harnessOf returns a harness that creates a new database each time.
func harnessOf(t *testing.T, backend string) storetest.Harness {
	switch backend {
	case "sqlite":
		return sqliteHarness()
	case "postgres":
		return postgresHarness(serverenv.Postgres.Address(t))
	case "mongo":
		return mongoHarness(serverenv.Mongo.Address(t))
	}
	return memoryHarness()
}

func memoryHarness() storetest.Harness {
	return storetest.Harness{New: func(storetest.T) storetest.Opener {
		medium := memory.NewMedium()
		return func(_ context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			return memory.OpenWith(medium, &memory.Options{Clock: o.Clock}), nil
		}
	}}
}

func sqliteHarness() storetest.Harness {
	return storetest.Harness{New: func(t storetest.T) storetest.Opener {
		file := filepath.Join(t.TempDir(), "db")
		return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			return sqlite.Open(ctx, file, &sqlite.Options{Clock: o.Clock})
		}
	}}
}

// uniqueName returns a database or schema name that no other run uses.
func uniqueName() string { return fmt.Sprintf("countersign_test_%x", rand.Uint64()) }

func postgresHarness(dsn string) storetest.Harness {
	return storetest.Harness{New: func(t storetest.T) storetest.Opener {
		schema := newSchema(t, dsn)
		return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			return postgres.Open(ctx, dsn, &postgres.Options{Schema: schema, Clock: o.Clock})
		}
	}}
}

// newSchema returns the name of a schema that is dropped when the test ends.
func newSchema(t storetest.T, dsn string) string {
	schema := uniqueName()
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		conn, err := pgx.Connect(ctx, dsn)
		if err == nil {
			_, err = conn.Exec(ctx, "DROP SCHEMA "+schema+" CASCADE")
			err = errors.Join(err, conn.Close(ctx))
		}
		if err != nil {
			t.Errorf("%v", err)
		}
	})
	return schema
}

// mongoForLongTransactions returns the address of a MongoDB for this test only, if one can be started.
// The shared one ends transactions after ten seconds, which a large one can need on a busy machine.
func mongoForLongTransactions(t *testing.T) string {
	uri, kill := serverenv.Mongo.Own(t)
	if kill == nil {
		return uri // the user's server keeps its settings
	}
	client, err := driver.Connect(options.Client().ApplyURI(uri))
	require.NoError(t, err)
	defer func() { require.NoError(t, client.Disconnect(t.Context())) }()
	command := bson.D{{Key: "setParameter", Value: 1}, {Key: "transactionLifetimeLimitSeconds", Value: 600}}
	if err := client.Database("admin").RunCommand(t.Context(), command).Err(); err != nil {
		t.Logf("the server keeps its limit: %v", err) // a substitute for MongoDB may lack the parameter
	}
	return uri
}

func mongoHarness(uri string) storetest.Harness {
	return storetest.Harness{New: func(t storetest.T) storetest.Opener {
		opts := &mongo.Options{Database: uniqueName(), BusyTimeout: time.Minute}
		t.Cleanup(func() {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			client, err := driver.Connect(options.Client().ApplyURI(uri))
			if err == nil {
				err = errors.Join(client.Database(opts.Database).Drop(ctx), client.Disconnect(ctx))
			}
			if err != nil {
				t.Errorf("%v", err)
			}
		})
		return func(ctx context.Context, o storetest.OpenOptions) (storetest.Backend, error) {
			return mongo.Open(ctx, uri, &mongo.Options{Database: opts.Database, BusyTimeout: opts.BusyTimeout, Clock: o.Clock})
		}
	}}
}
