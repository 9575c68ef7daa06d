package postgres_test

import (
	"context"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/clusters"
	"github.com/countersign/countersign/once"
	"github.com/countersign/countersign/store/postgres"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// kindsOfPools returns a call for each way to connect. Each has its own store, and has succeeded once.
func kindsOfPools(t *testing.T, pair clusters.Postgres) map[string]func(id string) error {
	t.Helper()
	ctx := t.Context()
	own := openApplication(t, strings.Replace(pair.DSN(), "target_session_attrs", "application_name", 1), postgres.Options{})
	standard := openApplication(t, pair.DSN()+"&connect_timeout=2", postgres.Options{})
	reader := openApplication(t, pair.DSN(), postgres.Options{})
	users, err := openOn(ctx, callersPool(t, pair.DSN()), nil)
	require.NoError(t, err)
	t.Cleanup(func() { _ = users.Close() })
	calls := map[string]func(string) error{
		"Open":  func(id string) error { return sell(ctx, own.Store, id) },
		"New":   func(id string) error { return sell(ctx, users.Store, "new "+id) },
		"OnSQL": func(id string) error { return standard.sellOnSQL(ctx, "sql "+id) },
		"reader": func(id string) error {
			answer, err := reader.ReadAnswer(ctx, "sell", id)
			if err == nil && answer == nil {
				return errLost
			}
			return err
		},
	}
	awaitSuccess(t, calls, "before")
	return calls
}

// failoverGuard ends the wait for a store that stays with its old server. It is shorter than the
// two minutes after which pgxpool gives up a silent host by itself.
const failoverGuard = 110 * time.Second

// awaitSuccess repeats the calls until each succeeds, and logs how long that took.
func awaitSuccess(t *testing.T, calls map[string]func(string) error, id string) {
	t.Helper()
	started := time.Now()
	var wg sync.WaitGroup
	for name, call := range calls {
		wg.Go(func() {
			for range time.Tick(100 * time.Millisecond) {
				err := call(id)
				if err == nil || time.Since(started) > failoverGuard {
					assert.NoError(t, err, name)
					t.Logf("%s %s: %v", name, id, time.Since(started))
					return
				}
			}
		})
	}
	wg.Wait()
}

func TestClusterLeavesAReadOnlyPrimary(t *testing.T) {
	t.Parallel()
	pair := clusters.StartPostgres(t)
	calls := kindsOfPools(t, pair)
	pair.Primary.Set("default_transaction_read_only = on")
	pair.Primary.Await("current_setting('default_transaction_read_only') AS setting WHERE setting = 'on'", 1)
	pair.Promote()
	awaitSuccess(t, calls, "after")
	assert.Equal(t, 6, pair.Standby.Count("countersign.sales"))
}

func TestClusterLeavesAFrozenPrimary(t *testing.T) {
	t.Parallel()
	pair := clusters.StartPostgres(t)
	calls := kindsOfPools(t, pair)
	app := openApplication(t, pair.DSN(), postgres.Options{})
	defer pair.Primary.Thaw()
	var others sync.WaitGroup
	defer others.Wait()
	failOver := sync.OnceFunc(func() {
		pair.Primary.Freeze()
		pair.Promote()
		others.Go(func() { awaitSuccess(t, calls, "after") })
	})
	ctx, cancel := context.WithTimeout(t.Context(), failoverGuard)
	defer cancel()
	_, err := once.Do(ctx, app.Store, sale("during"), func(ctx context.Context, tx *postgres.Tx) (int, error) {
		failOver()
		return 0, errorOf(tx.PGX.Exec(ctx, insertSale))
	})
	require.NoError(t, err, "a handler whose own statement hangs")
	others.Wait()
	assert.Equal(t, 7, pair.Standby.Count("countersign.sales"))
}
