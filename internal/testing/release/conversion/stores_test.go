//go:build unix

package conversion

import (
	"bytes"
	"context"
	"database/sql"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/internal/testing/release/stored"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
	mongodriver "go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
)

// Release 72a88a7 has written the files in testdata/stores with testdata/first, and they never change. Each kind of database has:
//
//   - the store: the SQLite file, what pg_dump prints with --inserts and with {s} for the schema, or a [stored.MongoDump]
//   - what the release has read from it, as [scenario.Read] returns it
const stores = "testdata/stores/"

// fill restores the stored database at a place, and returns what the release has read from it.
func fill(t *testing.T, at processes.Place) (written string) {
	t.Helper()
	switch at.Kind {
	case "sqlite":
		require.NoError(t, os.WriteFile(at.Name, stored.ReadFile(t, stores+"sqlite.db.gz"), 0o600))
	case "postgres":
		script := strings.ReplaceAll(string(stored.ReadFile(t, stores+"postgres.sql.gz")), "{s}", at.Name)
		scenario.Must(connectPostgres(t, func(*pgxpool.Config) {}).Exec(t.Context(), script))
	default:
		stored.RestoreMongo(t, connectMongo(t, options.Client()).Database(at.Name), stored.ReadFile(t, stores+"mongo.bson.gz"))
	}
	return strings.TrimSpace(string(stored.ReadFile(t, stores+at.Kind+".content.json.gz")))
}

// askRelease sends one request to a new process of 72a88a7. It is nil unless the tests can build that release.
var askRelease func(t *testing.T, at processes.Place, request string) string

// requireReleaseAnswers checks what 72a88a7 makes of a store, if the tests can build that release.
func requireReleaseAnswers(t *testing.T, at processes.Place, request, answer string) {
	t.Helper()
	if askRelease != nil {
		require.Equal(t, answer, askRelease(t, at, request))
	}
}

func onEachBackend(t *testing.T, test func(t *testing.T, at processes.Place)) {
	for _, kind := range []string{"sqlite", "postgres", "mongo"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			test(t, newPlace(t, kind))
		})
	}
}

func newPlace(t *testing.T, kind string) processes.Place {
	at := processes.Place{Kind: kind, Name: fmt.Sprintf("conversion_%x", rand.Uint64())}
	switch kind {
	case "sqlite":
		at.Name = filepath.Join(t.TempDir(), "old.db")
	case "postgres":
		pool := connectPostgres(t, func(*pgxpool.Config) {})
		t.Cleanup(func() { scenario.Must(pool.Exec(context.Background(), "DROP SCHEMA IF EXISTS "+at.Name+" CASCADE")) })
	default:
		client := connectMongo(t, options.Client())
		t.Cleanup(func() { require.NoError(t, client.Database(at.Name).Drop(context.Background())) })
	}
	return at
}

func connectSQLite(t *testing.T, at processes.Place) *sql.DB {
	db := scenario.Must(sql.Open("sqlite", at.Name+"?_pragma=foreign_keys(1)"))
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	return db
}

func connectPostgres(t *testing.T, configure func(*pgxpool.Config)) *pgxpool.Pool {
	config := scenario.Must(pgxpool.ParseConfig(serverenv.Postgres.Address(t)))
	configure(config)
	pool := scenario.Must(pgxpool.NewWithConfig(t.Context(), config))
	t.Cleanup(pool.Close)
	return pool
}

func connectMongo(t *testing.T, o *options.ClientOptions) *mongodriver.Client {
	client := scenario.Must(mongodriver.Connect(o.ApplyURI(serverenv.Mongo.Address(t))))
	t.Cleanup(func() { require.NoError(t, client.Disconnect(context.Background())) })
	return client
}

// openWhole opens a store with the current code, and checks that it has what the old release has read.
func openWhole(t *testing.T, at processes.Place, written string) scenario.Database {
	t.Helper()
	db, err := scenario.Open(t.Context(), at.Kind, at.Name)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	requireContained(t, "store", decode(t, []byte(written)), decode(t, scenario.Read(t.Context(), db)))
	requireVerified(t, db)
	return db
}

func requireVerified(t *testing.T, db scenario.Database) {
	t.Helper()
	require.Empty(t, scenario.Must(storeadmin.Verify(t.Context(), processes.EngineOf(db), nil)))
}

func decode(t *testing.T, text []byte) (value any) {
	decoder := json.NewDecoder(bytes.NewReader(text))
	decoder.UseNumber()
	require.NoError(t, decoder.Decode(&value))
	return value
}

// requireContained compares JSON values. Today's structs have more fields, and a nil slice equals an empty one.
func requireContained(t *testing.T, path string, written, found any) {
	switch written := written.(type) {
	case map[string]any:
		require.IsType(t, written, found, path)
		for name, value := range written {
			requireContained(t, path+"."+name, value, found.(map[string]any)[name])
		}
	case []any:
		list, _ := found.([]any)
		require.Len(t, list, len(written), path)
		for i, value := range written {
			requireContained(t, fmt.Sprint(path, ".", i), value, list[i])
		}
	default:
		if written == nil || written == "" {
			require.Empty(t, found, path)
		} else {
			require.Equal(t, written, found, path)
		}
	}
}
