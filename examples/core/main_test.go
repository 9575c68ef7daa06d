package main

import (
	"context"
	"crypto/rand"
	"log"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/store/mongo"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// withDatabase returns the address of another database on the same server.
func withDatabase(t *testing.T, server string) (address, name string) {
	t.Helper()
	name = "core_" + strings.ToLower(rand.Text())
	u, err := url.Parse(server)
	require.NoError(t, err)
	u.Path = "/" + name
	return u.String(), name
}

func newPostgres(t *testing.T) string {
	t.Helper()
	server := serverenv.Postgres.Address(t)
	address, name := withDatabase(t, server)
	admin, err := pgx.Connect(t.Context(), server)
	require.NoError(t, err)
	_, err = admin.Exec(t.Context(), "CREATE DATABASE "+name)
	require.NoError(t, err)
	t.Cleanup(func() {
		_, err := admin.Exec(context.Background(), "DROP DATABASE "+name+" WITH (FORCE)")
		assert.NoError(t, err)
		assert.NoError(t, admin.Close(context.Background()))
	})
	return address
}

func newMongo(t *testing.T) string {
	t.Helper()
	address, _ := withDatabase(t, serverenv.Mongo.Address(t))
	db, err := mongo.Open(t.Context(), address, nil)
	require.NoError(t, err)
	t.Cleanup(func() {
		assert.NoError(t, db.Database().Drop(context.Background()))
		assert.NoError(t, db.Close())
	})
	return address
}

func TestRideIsChargedOnceOnEveryBackend(t *testing.T) {
	for backend, newAddress := range map[string]func(*testing.T) string{
		"memory":   func(*testing.T) string { return "" },
		"sqlite":   func(t *testing.T) string { return filepath.Join(t.TempDir(), "rides.db") },
		"postgres": newPostgres,
		"mongo":    newMongo,
	} {
		t.Run(backend, func(t *testing.T) {
			t.Parallel()
			address := newAddress(t)
			for range 2 { // the second run would repeat what the first has left unfinished
				var out strings.Builder
				require.NoError(t, run(t.Context(), backend, address, log.New(&out, "", 0)))
				assert.Equal(t, `owner: the ride has ended, duplicate: false
owner: the ride has ended, duplicate: true
occurrence: 250 cents, found in the receipt: false
occurrence: 250 cents, found in the receipt: true
gate: charged 250 cents
`, out.String())
			}
		})
	}
}
