package postgres_test

import (
	"testing"

	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/internal/testing/backendtest"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

func TestListensBesideAPoolWithOnNotification(t *testing.T) {
	tier.Slow(t)
	parallel(t)
	config, err := pgxpool.ParseConfig(suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	config.ConnConfig.OnNotification = func(*pgconn.PgConn, *pgconn.Notification) { t.Error("the user's hook got the store's notification") }
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	s, err := openOn(t.Context(), pool, &postgres.Options{BusyTimeout: patience})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	reader := backendtest.NewReaderWithoutPolling(&s.Store.Store)
	other := openApplication(t, dsnOf(s.Store), postgres.Options{BusyTimeout: patience})
	register(t, other)
	done := reader.Start(t, eventlog.Log(shop), 0)
	hears(t, s.Store)
	backendtest.WriteUntilWoken(t, done, func() error { return errorOf(other.AppendEvents(t.Context(), noted("log", "a"))) })
}
