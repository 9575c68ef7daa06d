package postgres_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const insertNewJob = "INSERT INTO countersign.new_jobs (kind, payload) VALUES ('a', '1')"

// An eavesdropper listens on the channel of a store.
type eavesdropper struct {
	t    *testing.T
	conn *pgx.Conn
}

func eavesdrop(t *testing.T, dsn string) eavesdropper {
	t.Helper()
	conn, err := connectAdmin(t.Context(), dsn)
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close(context.Background()) })
	require.NoError(t, errorOf(conn.Exec(t.Context(), "LISTEN "+postgres.Channel(postgres.DefaultSchema))))
	return eavesdropper{t, conn}
}

func (e eavesdropper) next() string {
	e.t.Helper()
	ctx, cancel := context.WithTimeout(e.t.Context(), patience)
	defer cancel()
	notice, err := e.conn.WaitForNotification(ctx)
	require.NoError(e.t, err)
	return notice.Payload
}

// count returns how many notices were committed since the last call. They arrive in order, so it sends one more to find their end.
func (e eavesdropper) count() (notices int) {
	e.t.Helper()
	require.NoError(e.t, errorOf(e.conn.Exec(e.t.Context(), "NOTIFY "+postgres.Channel(postgres.DefaultSchema)+", 'end'")))
	for e.next() != "end" {
		notices++
	}
	return notices
}

func beginOn(t *testing.T, s *postgres.Store) pgx.Tx {
	t.Helper()
	tx, err := s.Pool().Begin(t.Context())
	require.NoError(t, err)
	t.Cleanup(func() { _ = tx.Rollback(context.Background()) })
	return tx
}

// The server commits the transactions that have notices one after another.
func TestOnlyOneOfTheCallersTransactionsHasNotices(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	silent, _ := twoPods(t, 1) // it has created the queue
	s, err := open(t.Context(), dsnOf(silent.Store))
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, s.Close()) })
	heard := eavesdrop(t, dsnOf(s))
	record := func(tx pgx.Tx) *postgres.Tx {
		joined := s.Tx(tx)
		require.NoError(t, errorOf(occurrence.Define[int]("a", occurrence.JobOptions{}).Record(t.Context(), joined, 1, nil)))
		return joined
	}
	first, second := beginOn(t, s), beginOn(t, s)
	record(first)
	joined := record(second)

	require.NoError(t, second.Commit(t.Context()))
	assert.Zero(t, heard.count())
	joined.Committed()
	assert.NotEmpty(t, heard.next())

	require.NoError(t, first.Commit(t.Context())) // without a call of Committed
	assert.Equal(t, 1, heard.count())
}

func TestOnlyOneInsertIntoNewJobsHasANotice(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	p, _ := twoPods(t, 1)
	heard := eavesdrop(t, dsnOf(p.Store))
	first, second := beginOn(t, p.Store), beginOn(t, p.Store)
	require.NoError(t, errorOf(first.Exec(t.Context(), insertNewJob)))
	require.NoError(t, errorOf(second.Exec(t.Context(), insertNewJob)))
	require.NoError(t, second.Commit(t.Context()))
	assert.Zero(t, heard.count())
	require.NoError(t, first.Commit(t.Context()))
	assert.Equal(t, 1, heard.count())
}

func TestInsertIntoNewJobsWakesThePoller(t *testing.T) {
	t.Parallel()
	s, err := open(t.Context(), suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	defer s.Close()
	table := port.Of(s).(runner.NewJobs)
	started, leave := table.ListenForNewJobs(t.Context())
	<-started // when the listener has connected
	leave()
	woken, leave := table.ListenForNewJobs(t.Context())
	defer leave()
	require.NoError(t, errorOf(s.Pool().Exec(t.Context(), insertNewJob)))
	require.Eventually(t, func() bool {
		select {
		case <-woken:
			return true
		default:
			return false
		}
	}, patience, time.Millisecond)
}

func TestClusterPreparesAnInsertIntoNewJobs(t *testing.T) {
	t.Parallel()
	server := clusters.StartPostgres(t).Primary
	server.Exec("ALTER SYSTEM SET max_prepared_transactions = 1", "ALTER SYSTEM SET synchronous_standby_names = ''")
	server.Crash()
	server.Start()
	require.NoError(t, postgres.Migrate(t.Context(), callersPool(t, server.DSN()), nil))
	server.Exec("BEGIN", insertNewJob, "PREPARE TRANSACTION 'order'", "COMMIT PREPARED 'order'")
	assert.Equal(t, 1, server.Count("countersign.new_jobs"))
}
