package postgres_test

import (
	"testing"

	"github.com/countersign/countersign/store/engine"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/require"
)

func TestListensBesideAPoolWithOnNotification(t *testing.T) {
	config, err := pgxpool.ParseConfig(suiteDatabase(t, serverDSN(t)))
	require.NoError(t, err)
	config.ConnConfig.OnNotification = func(*pgconn.PgConn, *pgconn.Notification) { t.Error("the user's hook got the store's notification") }
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	require.NoError(t, err)
	s, err := openOn(t.Context(), pool, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	heard := make(chan string, 16)
	_, err = engine.DriverOf(s.Store.Store).Watch(t.Context(), func(text string) { heard <- text })
	require.NoError(t, err)
	require.Empty(t, <-heard, "it has begun to listen")
	register(t, s.Store)
	_, err = s.AppendEvents(t.Context(), noted("log", "a"))
	require.NoError(t, err)
	require.NotEmpty(t, <-heard)
}
