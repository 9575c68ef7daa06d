package clusters_test

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
)

// Tests of failover prove nothing unless the faults are real.
func TestClusterLosesWhatTheStandbyLacks(t *testing.T) {
	pair := clusters.StartPostgres(t)
	pair.Primary.Exec("CREATE TABLE marks (n int)")
	pair.Cut()
	pair.Primary.Crash()
	pair.Primary.Start()
	pair.Reconnect()
	pair.Primary.Exec("INSERT INTO marks VALUES (1)")
	pair.Cut()
	pair.Primary.Exec("SET synchronous_commit = local", "INSERT INTO marks VALUES (2)")

	conn, err := pgx.Connect(t.Context(), pair.DSN())
	require.NoError(t, err)
	defer conn.Close(t.Context())
	pair.Primary.Freeze()
	pair.Promote()
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	require.ErrorIs(t, conn.Ping(ctx), context.DeadlineExceeded)

	pair.Primary.Thaw()
	require.Equal(t, 2, pair.Primary.Count("marks"))
	require.Equal(t, 1, pair.Standby.Count("marks"))
}
