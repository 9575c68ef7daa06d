package postgres_test

import (
	"bytes"
	"context"
	"log/slog"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestStatementsWithOldParserSettings(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	server := serverDSN(t)
	dsn := emptyDatabase(t, server)
	s, err := open(t.Context(), setting(setting(dsn, "standard_conforming_strings", "off"), "quote_all_identifiers", "on"))
	require.NoError(t, err)
	defer s.Close()
	mail := occurrence.Define[string]("mail", occurrence.JobOptions{})
	require.NoError(t, errorOf(mail.Record(t.Context(), s, `a\b`, nil)))

	// The function is the only part of the schema that the migration rewrites.
	released := emptyDatabase(t, server)
	steps := postgres.Migrations()
	require.NoError(t, adminExec(released, steps[0].SQL+steps[1].SQL))
	const definition = "SELECT pg_get_functiondef('countersign.text_of'::regproc)"
	var want, got string
	require.NoError(t, adminQuery(released, &want, definition))
	require.NoError(t, adminQuery(dsn, &got, definition))
	assert.Equal(t, want, got)
}

func TestStatementsAfterTransactionTimeout(t *testing.T) {
	parallel(t)
	ctx := t.Context()
	var isKnown bool
	const hasSetting = "SELECT current_setting('transaction_timeout', true) IS NOT NULL"
	require.NoError(t, adminQuery(serverDSN(t), &isKnown, hasSetting))
	if !isKnown {
		t.Skip("transaction_timeout needs Postgres 17")
	}
	dsn := suiteDatabase(t, serverDSN(t))
	s, err := open(ctx, dsn)
	require.NoError(t, err)
	defer s.Close()
	mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
	for name, next := range map[string]func(context.Context, *postgres.Tx) error{
		"commit":    func(context.Context, *postgres.Tx) error { return nil },
		"statement": func(ctx context.Context, tx *postgres.Tx) error { return errorOf(tx.PGX.Exec(ctx, "SELECT 1")) },
		"request": func(ctx context.Context, tx *postgres.Tx) error {
			return errorOf(mail.Record(ctx, tx, 1, &occurrence.RecordOptions{ID: "1"}))
		},
	} {
		err := s.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
			var pid int
			const limit = "SELECT pg_backend_pid() FROM set_config('transaction_timeout', '20ms', true)"
			if err := tx.PGX.QueryRow(ctx, limit).Scan(&pid); err != nil {
				return err
			}
			backendtest.Await(t, "the end of the session", func() bool {
				var isGone bool
				require.NoError(t, adminQuery(dsn, &isGone, "SELECT count(*) = 0 FROM pg_stat_activity WHERE pid = $1", pid))
				return isGone
			})
			return next(ctx, tx)
		})
		assert.Regexp(t, "transaction.timeout", err, name)
		assert.NotContains(t, err.Error(), "has failed before", name)
		assert.NotErrorIs(t, err, countersign.ErrRefused, name)
	}
}

// Open only warns if its backfill gets an UnusableError, and a batch that gets one is tried again in smaller parts.
func TestTransactionTimeoutIsForAnOperator(t *testing.T) {
	err := postgres.Classify(&pgconn.PgError{Code: "25P04", SeverityUnlocalized: "ERROR"})
	assert.ErrorAs(t, err, new(*store.UnusableError))
	assert.ErrorContains(t, err, "transaction_timeout")
}

func TestDisabledTriggersOfNewJobsRefuseDelaysAndAreLogged(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	dsn := migratedDatabase(t, serverDSN(t))
	n := newJobsOf(t, dsn, dsn)
	take := func() (logged string) {
		n.Exec(t, "INSERT INTO {table} (kind, payload, delay) VALUES ('close', '1', NULL), ('close', '2', '0')")
		var log bytes.Buffer
		table := port.Of(n.Store).(runner.NewJobs)
		require.NoError(t, errorOf(runner.TakeNewJobs(t.Context(), table, slog.New(slog.NewTextHandler(&log, nil)))))
		return log.String()
	}
	assert.Empty(t, take())
	n.Exec(t, "ALTER TABLE {table} DISABLE TRIGGER ALL")
	for column, value := range map[string]string{"delay": "'3 days'", "run_at": "now() + '3 days'"} {
		insert := "INSERT INTO countersign.new_jobs (kind, payload, " + column + ") VALUES ('close', '1', " + value + ")"
		assert.ErrorContains(t, adminExec(dsn, insert), "triggers_are_enabled_for_run_at_or_delay")
	}
	assert.Regexp(t, `^\S+ level=ERROR .*triggers of new_jobs are disabled.* kind=close\n$`, take())
}
