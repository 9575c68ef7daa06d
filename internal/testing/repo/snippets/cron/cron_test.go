package cron_test

import (
	"bufio"
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"syscall"
	"testing"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestMain is the manual's program in a process that [program] has started.
func TestMain(m *testing.M) {
	if os.Getenv("SHOP_DATABASE") != "" {
		main()
		return
	}
	m.Run()
}

func program(t *testing.T, database string) *exec.Cmd {
	cmd := exec.CommandContext(t.Context(), os.Args[0])
	cmd.Env = append(os.Environ(), "SHOP_DATABASE="+database)
	return cmd
}

// openShop returns a database in which requests have placed the orders.
func openShop(t *testing.T, orders ...string) (db *sqlite.Store, path string) {
	path = filepath.Join(t.TempDir(), "shop.db")
	db, err := sqlite.Open(t.Context(), path, nil)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	require.NoError(t, db.InTx(t.Context(), func(ctx context.Context, tx *sqlite.Tx) error {
		_, err := tx.SQL.ExecContext(ctx, "CREATE TABLE orders (id TEXT PRIMARY KEY)")
		return err
	}))
	for _, order := range orders {
		answer := httptest.NewRecorder()
		placeOrder(db, answer, httptest.NewRequest(http.MethodPost, "/orders?order="+order, nil))
		require.Equal(t, http.StatusOK, answer.Code)
	}
	return db, path
}

func TestProgramSendsEachInvoiceOnce(t *testing.T) {
	_, path := openShop(t, "a", "a")
	for _, want := range []string{"a\n", ""} {
		out, err := program(t, path).CombinedOutput()
		require.NoError(t, err)
		assert.Equal(t, want, string(out))
	}
}

func TestProgramFailsForItsDatabaseButNotForAJob(t *testing.T) {
	_, path := openShop(t, "bad")
	out, err := program(t, path).CombinedOutput()
	require.NoError(t, err)
	assert.Contains(t, string(out), "status 503")

	withoutDatabase := program(t, filepath.Join(path, "is-no-folder.db"))
	require.Error(t, withoutDatabase.Run())
	assert.Equal(t, 1, withoutDatabase.ProcessState.ExitCode())
}

func TestProgramExitsCleanlyAfterSIGTERM(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has no SIGTERM")
	}
	db, path := openShop(t, "slow")
	cmd := program(t, path)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	require.True(t, bufio.NewScanner(out).Scan(), "the job has not begun")
	require.NoError(t, cmd.Process.Signal(syscall.SIGTERM))
	require.NoError(t, cmd.Wait())
	job, err := SendInvoice.Ref("slow").Read(t.Context(), db)
	require.NoError(t, err)
	assert.NotEqual(t, occurrence.InProgress, job.State)
}

func TestSchedulersRequestRunsTheJobs(t *testing.T) {
	db, _ := openShop(t, "a")
	service := app.New(db, app.Options{})
	SendInvoice.Handle(service.Worker, func(context.Context, string, occurrence.Claimed) error { return nil })
	mux := http.NewServeMux()
	routeScheduler(mux, service)
	call := func() int {
		answer := httptest.NewRecorder()
		mux.ServeHTTP(answer, httptest.NewRequest(http.MethodPost, "/run-due", nil))
		return answer.Code
	}
	assert.Equal(t, http.StatusOK, call())
	job, err := SendInvoice.Ref("a").Read(t.Context(), db)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Completed, job.State)

	require.NoError(t, db.Close())
	assert.Equal(t, http.StatusInternalServerError, call())
}
