package differential

import (
	"context"
	"crypto/rand"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest/postgrestest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/pgx/v5/stdlib"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// The worker claims with one role. The transactions of its handlers have another, for which the server has no connection.
func TestTooManyConnectionsCostNoAttempt(t *testing.T) {
	t.Parallel()
	database := postgrestest.New(t, "")
	db := database.Open()
	exec := func(statement string) {
		_, err := db.Pool().Exec(context.Background(), statement)
		require.NoError(t, err)
	}
	role := "limited_" + strings.ToLower(rand.Text())
	exec("CREATE ROLE " + role + " LOGIN PASSWORD 'limited' IN ROLE pg_read_all_data, pg_write_all_data")
	defer exec("DROP ROLE " + role)
	config := db.Pool().Config()
	config.ConnConfig.User = role
	config.ConnConfig.Password = "limited"
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	defer pool.Close()
	limited, err := postgres.New(t.Context(), pool, nil)
	require.NoError(t, err)
	defer limited.Close()
	handle := stdlib.OpenDB(*config.ConnConfig)
	defer handle.Close()
	exec("ALTER ROLE " + role + " CONNECTION LIMIT 0")
	pool.Reset()

	worker := occurrence.NewWorker(db, countersign.Scope{}, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	onPGX := occurrence.Define[int]("pgx", occurrence.JobOptions{Attempts: 1})
	onSQL := occurrence.Define[int]("sql", occurrence.JobOptions{Attempts: 1})
	occurrence.HandleTx(onPGX, worker, limited, func(context.Context, *postgres.Tx, int, occurrence.Claimed) error { return nil })
	occurrence.HandleTx(onSQL, worker, limited.OnSQL(handle), func(context.Context, *postgres.SQLTx, int, occurrence.Claimed) error { return nil })
	for _, job := range []*occurrence.Job[int]{onPGX, onSQL} {
		_, err := job.Record(t.Context(), db, 1, nil)
		require.NoError(t, err)
	}
	handled, err := worker.RunDue(t.Context())
	require.NoError(t, err)
	require.Empty(t, handled.Failed)
	require.NotEmpty(t, handled.Postponed)
	for _, job := range handled.Postponed {
		assert.Contains(t, job.LastError, "53300", job.Trigger)
	}

	exec("ALTER ROLE " + role + " CONNECTION LIMIT -1")
	database.Advance(time.Minute)
	handled, err = worker.RunDue(t.Context())
	require.NoError(t, err)
	assert.Len(t, handled.Done, 2)
}
