//go:build releases

package traffic

import (
	"bufio"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/backend/stepsql"
	"github.com/countersign/countersign/internal/serverenv"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// releasedSteps is how many steps 1d212f7b has. The later ones change the tables of both jobs and the outbox.
const releasedSteps = 7

// TestUpgradeUnderTrafficOfTheRelease shows the same for an invented step, and needs only the newest release.
func TestMigrationUnderLoadCausesNoDeadlock(t *testing.T) {
	tier.Thorough(t)
	dsn := serverenv.Postgres.Address(t)
	pool, err := pgxpool.New(t.Context(), dsn)
	require.NoError(t, err)
	defer pool.Close()
	source := release.Checkout(t, release.Fourth)
	require.NoError(t, os.CopyFS(filepath.Join(source, "shop"), os.DirFS("testdata/shop")))
	shop := build(t, source, release.NoInlining, "./shop")
	cli := build(t, ".", "github.com/countersign/countersign/cmd/countersign")

	t.Run("Migrate", func(t *testing.T) {
		schema, awaitWork := startShop(t, shop, pool)
		assert.NoError(t, postgres.Migrate(t.Context(), pool, &postgres.Options{Schema: schema, BusyTimeout: time.Minute}))
		awaitWork()
	})
	t.Run("the printed script", func(t *testing.T) {
		schema, awaitWork := startShop(t, shop, pool)
		script, err := exec.CommandContext(t.Context(), cli, "migrate", "-dry-run", "-tables", schema, dsn).Output()
		require.NoError(t, err)
		_, err = pool.Exec(t.Context(), string(script))
		assert.NoError(t, err)
		awaitWork()
		db, err := postgres.New(t.Context(), pool, &postgres.Options{Schema: schema, BusyTimeout: time.Minute})
		require.NoError(t, err)
		require.NoError(t, db.Close())
	})
	t.Run("a stop after each step", func(t *testing.T) {
		schema, awaitWork := startShop(t, shop, pool)
		steps, err := postgres.MigrationsInSchema(schema)
		require.NoError(t, err)
		for _, step := range steps[releasedSteps:] {
			_, err := pool.Exec(t.Context(), stepsql.WithLocksFirst(step.SQL, schema, time.Minute))
			require.NoError(t, err)
			awaitWork()
		}
	})
}

func build(t *testing.T, dir string, args ...string) (program string) {
	t.Helper()
	program = filepath.Join(t.TempDir(), "program")
	args = append([]string{"-C", dir, "build", "-o", program}, args...)
	out, err := exec.CommandContext(t.Context(), "go", args...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return program
}

// startShop returns when the service works in a new schema. awaitWork fails the test unless it still does.
func startShop(t *testing.T, program string, pool *pgxpool.Pool) (schema string, awaitWork func()) {
	t.Helper()
	schema = fmt.Sprintf("traffic_%x", rand.Uint64())
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	t.Cleanup(cancel)
	shop := exec.CommandContext(ctx, program, pool.Config().ConnString(), schema)
	shop.Stderr = t.Output()
	input, err := shop.StdinPipe()
	require.NoError(t, err)
	output, err := shop.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, shop.Start())
	t.Cleanup(func() {
		_ = shop.Wait() // the end of the context has killed it
		// The drop can deadlock with the last statements of the killed process.
		assert.Eventually(t, func() bool {
			_, err := pool.Exec(context.Background(), "DROP SCHEMA IF EXISTS "+schema+" CASCADE")
			return err == nil
		}, time.Minute, 10*time.Millisecond)
	})
	answers := bufio.NewScanner(output)
	awaitWork = func() {
		t.Helper()
		fmt.Fprintln(input)
		require.True(t, answers.Scan(), "the service has failed")
	}
	awaitWork()
	return schema, awaitWork
}
