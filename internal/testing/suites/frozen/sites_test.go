package frozen_test

import (
	"context"
	"crypto/rand"
	"fmt"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	mongodb "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// A site is a set of the library's tables, on which one trial runs at a time. Creating tables and connections costs
// much more than a trial, so the site keeps both, and each trial opens new stores on them.
type site struct {
	link         *link // of the pod that freezes
	openFreezing opener
	openHealthy  opener
	empty        func(ctx context.Context) error
}

// An opener opens a store with the default options. clock can be nil.
type opener func(ctx context.Context, clock countersign.Clock) (*store.Database, error)

func newName() string { return "frozen_" + strings.ToLower(rand.Text()) }

// execute runs a statement on a connection of its own.
func execute(dsn, statement string) error {
	ctx := context.Background()
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	_, err = conn.Exec(ctx, statement)
	return err
}

// newDatabase creates a database on a Postgres, and returns the connection string that leads to it through an address.
// idleLimit is its idle_in_transaction_session_timeout.
func newDatabase(t *testing.T, server, through string, idleLimit time.Duration) string {
	t.Helper()
	name := newName()
	require.NoError(t, execute(server, "CREATE DATABASE "+name))
	t.Cleanup(func() { assert.NoError(t, execute(server, "DROP DATABASE "+name+" WITH (FORCE)")) })
	const setLimit = "ALTER DATABASE %s SET idle_in_transaction_session_timeout = %d"
	require.NoError(t, execute(server, fmt.Sprintf(setLimit, name, idleLimit.Milliseconds())))
	address, err := url.Parse(through)
	require.NoError(t, err)
	address.Path = "/" + name
	return address.String()
}

// newPostgresSite creates a schema.
func newPostgresSite(t *testing.T, dsn string, mode pgx.QueryExecMode) site {
	t.Helper()
	schema := newName()
	connect := func(l *link) (*pgxpool.Pool, opener) {
		config, err := pgxpool.ParseConfig(dsn)
		require.NoError(t, err)
		config.MaxConns = 4
		config.ConnConfig.DialFunc = l.DialContext
		config.ConnConfig.DefaultQueryExecMode = mode
		pool, err := pgxpool.NewWithConfig(context.Background(), config)
		require.NoError(t, err)
		t.Cleanup(pool.Close)
		return pool, func(ctx context.Context, clock countersign.Clock) (*store.Database, error) {
			return store.Any(postgres.New(ctx, pool, &postgres.Options{Schema: schema, Clock: clock}))
		}
	}
	s := site{link: &link{isRoundTrip: runsStatement}}
	var pool *pgxpool.Pool
	_, s.openFreezing = connect(s.link)
	pool, s.openHealthy = connect(&link{isRoundTrip: runsStatement})
	require.NoError(t, postgres.Migrate(t.Context(), pool, &postgres.Options{Schema: schema}))

	const listDeletions = `SELECT string_agg(format('DELETE FROM %I.%I', schemaname, tablename), '; ')
FROM pg_tables WHERE schemaname = $1 AND tablename <> 'schema_versions'`
	var deleteAll string
	require.NoError(t, pool.QueryRow(t.Context(), listDeletions, schema).Scan(&deleteAll))
	s.empty = func(ctx context.Context) error {
		_, err := pool.Exec(ctx, deleteAll)
		return err
	}
	return s
}

// newMongoSite creates a database.
func newMongoSite(t *testing.T, uri string) site {
	t.Helper()
	name := newName()
	connect := func(l *link) (*mongodb.Client, opener) {
		client, err := mongodb.Connect(options.Client().ApplyURI(uri).SetDialer(l).SetMonitor(mongo.Monitor(nil)))
		require.NoError(t, err)
		t.Cleanup(func() { _ = client.Disconnect(context.Background()) })
		return client, func(ctx context.Context, clock countersign.Clock) (*store.Database, error) {
			return store.Any(mongo.New(ctx, client, &mongo.Options{Database: name, Clock: clock}))
		}
	}
	s := site{link: &link{isRoundTrip: isRequestToMongo}}
	var client *mongodb.Client
	_, s.openFreezing = connect(s.link)
	client, s.openHealthy = connect(&link{isRoundTrip: isRequestToMongo})
	database := client.Database(name)
	t.Cleanup(func() { assert.NoError(t, database.Drop(context.Background())) })
	require.NoError(t, mongo.Migrate(t.Context(), client, &mongo.Options{Database: name}))

	kept := bson.A{mongo.DefaultPrefix + "schema", mongo.DefaultPrefix + "coordination"}
	collections, err := database.ListCollectionNames(t.Context(), bson.M{"name": bson.M{"$nin": kept}})
	require.NoError(t, err)
	s.empty = func(ctx context.Context) error {
		for _, collection := range collections {
			if _, err := database.Collection(collection).DeleteMany(ctx, bson.M{}); err != nil {
				return err
			}
		}
		return nil
	}
	return s
}
