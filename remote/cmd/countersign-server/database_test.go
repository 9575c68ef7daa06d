package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/backend/builtin"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var databases = map[string]func(*testing.T) string{
	"sqlite":   func(t *testing.T) string { return newPath(t, "shop.db") },
	"postgres": func(t *testing.T) string { return serverenv.Postgres.Address(t) },
	"mongo":    func(t *testing.T) string { return serverenv.Mongo.Address(t) },
}

func newTables() string { return "served_" + strings.ToLower(rand.Text()[:12]) }

// dropTables leaves a shared server as it was.
func dropTables(t *testing.T, database, tables string) {
	db, err := builtin.Open(t.Context(), database, builtin.Options{Tables: tables})
	require.NoError(t, err)
	defer db.Close()
	switch db := db.(type) {
	case *postgres.Store:
		_, err := db.Pool().Exec(t.Context(), "DROP SCHEMA "+tables+" CASCADE")
		assert.NoError(t, err)
	case *mongo.Store:
		names, err := db.Database().ListCollectionNames(t.Context(), map[string]any{"name": map[string]string{"$regex": "^" + tables}})
		require.NoError(t, err)
		for _, name := range names {
			assert.NoError(t, db.Database().Collection(name).Drop(t.Context()))
		}
	}
}

func TestEachDatabaseIsServed(t *testing.T) {
	t.Parallel()
	for name, newDatabase := range databases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			database := newDatabase(t)
			tables := newTables()
			for range 2 { // the first refusal has created nothing
				assert.Contains(t, refusal(t, withToken, "-tables", tables, database), "pass -create")
			}

			first := start(t, withToken, database, "-create", "-tables", tables)
			defer dropTables(t, database, tables)
			first.record(t, "42")
			lease := first.claim(t, "worker")
			assert.Equal(t, 0, first.stop())
			assert.Contains(t, refusal(t, withToken, "-tables", tables+"x", database), "pass -create")

			second := start(t, variables{tokenVariable: token + "\r\n", "COUNTERSIGN_DATABASE": database + "\n", "DATABASE_URL": "other.db"}, "-tables", tables)
			second.call(t, "CompleteOccurrence", `{"lease": "`+lease+`"}`)
			assert.Equal(t, "completed", second.job(t, "42")["state"])
			status, _ := second.as("").send(t, http.MethodGet, "/healthz", "")
			assert.Equal(t, http.StatusOK, status)
			assert.Equal(t, 0, second.stop())
		})
	}
}

func TestNamesAreThoseOfTheOperatorsCommand(t *testing.T) {
	t.Parallel()
	path := newPath(t, "shop.db")
	start(t, withToken, "-create", path).record(t, "42")
	for _, name := range []string{"file:" + path, "sqlite://" + path, "sqlite3:///" + path, path + "?_busy_timeout=5000"} {
		s := start(t, variables{tokenVariable: token, "DATABASE_URL": name})
		assert.Equal(t, "waiting", s.job(t, "42")["state"], name)
		s.stop()
	}
}

func TestRefusedStartCreatesNoFile(t *testing.T) {
	t.Parallel()
	folder := t.TempDir()
	path := filepath.Join(folder, "shop.db")
	taken := strings.TrimPrefix(start(t, withToken, "-create", newPath(t, "other.db")).url, "http://")
	for problem, args := range map[string][]string{
		"no such file":              {path},
		"its folder does not exist": {"-create", filepath.Join(folder, "missing", "shop.db")},
		"it is a folder":            {"-create", folder},
		"the tokens":                {"-create", "-tokens", filepath.Join(folder, "missing.json"), path},
		"the certificate":           {"-create", "-tls-cert", filepath.Join(folder, "a.pem"), "-tls-key", filepath.Join(folder, "b.pem"), path},
		"choose another address":    {"-create", "-listen", taken, path},
		"the key store":             {"-keys", filepath.Join(folder, "keys.db"), path},
	} {
		assert.Contains(t, refusal(t, withToken, args...), problem)
	}
	files, err := os.ReadDir(folder)
	require.NoError(t, err)
	assert.Empty(t, files)
}

// None of these names gets as far as a connection.
func TestPasswordsAreNotShown(t *testing.T) {
	t.Chdir(t.TempDir())
	const url = "postgres://ann:hunter2@db.invalid/shop"
	for _, args := range [][]string{
		{"postgress://ann:hunter2@db.invalid/shop"},
		{"postgres://ann:hunter2@db.invalid:port/shop"},
		{"mongodb://ann:hunter2%zz@db.invalid/shop"},
		{"ann:hunter2@tcp(db.invalid)/shop"},
		{"host=db.invalid user= password=hunter2"},
		{"host=db.invalid", "password=hunter2"},
		{"file:shop.db?password=hunter2"},
		{"-keys", "mysql://ann:hunter2@db.invalid/keys", "shop.db"},
		{"-keep", url, "shop.db"},
		{"-tokens", url, "shop.db"},
		{"-plaintext=" + url, "shop.db"},
		{"-" + url},
	} {
		assert.NotContains(t, refusal(t, withToken, append(args, "-create")...), "hunter2", args)
		if len(args) == 1 {
			assert.NotContains(t, refusal(t, variables{tokenVariable: token, "DATABASE_URL": args[0]}), "hunter2", args)
		}
	}
	assert.NoFileExists(t, "shop.db")
}

func TestKeysEncryptPersonalData(t *testing.T) {
	t.Parallel()
	path, keysPath := newPath(t, "shop.db"), newPath(t, "keys.db")
	first := start(t, withToken, "-create", "-keys", keysPath, "-keys-tables", "secret_", path)
	first.call(t, "RegisterEventTypes", `{"types": [{"id": "registered", "schema": "true"}]}`)
	first.call(t, "AppendEvents", `{"events": [{"type": "registered", "source": "7", "subject": "customer-7", "content": {"name": "Ann"}}]}`)
	assert.Contains(t, first.call(t, "ReadEvents", `{}`)["events"].([]any)[0].(map[string]any)["event"].(map[string]any)["content"], "Ann")
	first.stop()

	keys, err := builtin.Open(t.Context(), keysPath, builtin.Options{Tables: "secret_"})
	require.NoError(t, err)
	defer keys.Close()
	require.NoError(t, keys.DestroySubjectKey(t.Context(), "customer-7"))
	second := start(t, variables{tokenVariable: token, "COUNTERSIGN_KEYS": keysPath}, "-keys-tables", "secret_", path)
	assert.Equal(t, true, second.call(t, "ReadEvents", `{}`)["events"].([]any)[0].(map[string]any)["erased"])
}

type clockFunc func() time.Time

func (f clockFunc) Now() time.Time { return f() }

func TestKeepDeletesOnlyOldJobs(t *testing.T) {
	t.Parallel()
	path := newPath(t, "shop.db")
	for order, age := range map[string]time.Duration{"old": 31 * day, "young": 29 * day} {
		db, err := sqlite.Open(t.Context(), path, &sqlite.Options{Clock: clockFunc(func() time.Time { return time.Now().Add(-age) })})
		require.NoError(t, err)
		ctx, stop := context.WithCancel(t.Context())
		network := newPipeServer(ctx, t, db)
		past := network.endpoint(t, false)
		past.record(t, order)
		past.call(t, "CompleteOccurrence", `{"lease": "`+past.claim(t, "worker")+`"}`)
		stop()
		require.NoError(t, <-network.stopped)
		require.NoError(t, db.Close())
	}

	undecided := start(t, withToken, path)
	undecided.log.await(t, "pass -keep 30d")
	undecided.stop()
	forever := start(t, withToken, "-keep", "forever", path)
	assert.NotEmpty(t, forever.job(t, "old")["payload"])
	db, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	assert.Eventually(t, func() bool {
		storage, err := ops.ReadStorage(t.Context(), db)
		return err == nil && storage.Kinds[1].Name == "jobs" && storage.Kinds[1].Retention == "for_ever"
	}, time.Minute, 10*time.Millisecond)
	require.NoError(t, db.Close())
	forever.stop()
	assert.NotContains(t, forever.log.String(), "-keep")

	s := start(t, withToken, "-keep", "30d", "-keep-job-ids", "52w", "-prune-interval", "7d", path)
	s.log.await(t, "old records were deleted")
	assert.Empty(t, s.job(t, "old")["payload"])
	assert.NotEmpty(t, s.job(t, "young")["payload"])
}

func TestSlipCreatesNoFile(t *testing.T) {
	folder := t.TempDir()
	t.Chdir(folder)
	env := variables{tokenVariable: token, "DATABASE_URL": "shop.db"}
	for _, args := range [][]string{
		{"-new-jobs", "false"}, {"true"}, {"$(DATABASE_URL)"}, {"\u2013plaintext"}, {"-keys", "keys.db", "${DB}"}, {"-keys", "$KEYS"},
		{"plaintext"}, {"keep=30d"},
	} {
		assert.Contains(t, refusal(t, env, append([]string{"-create"}, args...)...), "looks like a mistake", args)
	}
	assert.Contains(t, refusal(t, env, "-create", "-tables", "-plaintext"), "-tables has no value")
	files, err := os.ReadDir(folder)
	require.NoError(t, err)
	require.Empty(t, files)

	first := start(t, env, "-create", "-keys", "keys.db", "./false")
	for _, file := range []string{"false", "keys.db"} {
		assert.Contains(t, first.log.String(), `created a file" file=`+filepath.Join(folder, file))
	}
	first.stop()
	second := start(t, env, "-create", "-keys", "keys.db", "false")
	assert.NotContains(t, second.log.String(), "created")
}

func TestLogNamesTheDatabaseWithoutSecrets(t *testing.T) {
	t.Parallel()
	for name, newDatabase := range databases {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			database := newDatabase(t)
			want := "database=" + database
			if name != "sqlite" {
				address, err := url.Parse(database)
				require.NoError(t, err)
				want = "://" + address.Host + "/"
				query := address.Query()
				query.Set(map[string]string{"postgres": "sslpassword", "mongo": "appName"}[name], "hunter2")
				address.RawQuery = query.Encode()
				address.Path = cmp.Or(address.Path, "/")
				database = address.String()
			}
			tables := newTables()
			s := start(t, withToken, "-create", "-tables", tables, "-keep", "6m", "-keep-job-ids", "4w", database)
			defer dropTables(t, database, tables)
			s.stop()
			for _, text := range []string{want, "tables=" + tables, `keep="6 minutes" keep_job_ids="28 days"`} {
				assert.Contains(t, s.log.String(), text)
			}
			assert.NotContains(t, s.log.String(), "hunter2")
		})
	}
}
