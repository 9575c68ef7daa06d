//go:build unix

package conversion

import (
	"context"
	"database/sql/driver"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/internal/testing/release/conversion/testdata/scenario"
	"github.com/countersign/countersign/store/mongo"
	"github.com/countersign/countersign/store/postgres"
	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/event"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	modernc "modernc.org/sqlite"
)

// The variables of a converting process.
const (
	placeVariable = "COUNTERSIGN_TEST_CONVERT"
	killVariable  = "COUNTERSIGN_TEST_KILL_AT"
)

func converting(t *testing.T, at processes.Place, killAt string) *exec.Cmd {
	return processes.Command(t, os.Args[0], "TestConvertingProcess", at, placeVariable+"="+at.Kind+" "+at.Name, killVariable+"="+killAt)
}

// reach kills this process if it was told to die at this point.
func reach(point string) {
	if killAt := os.Getenv(killVariable); killAt != "" && strings.HasPrefix(point, killAt) {
		_ = syscall.Kill(os.Getpid(), syscall.SIGKILL)
		select {}
	}
}

// An index with this function is made again after SQLite's rows were copied.
func init() {
	modernc.MustRegisterDeterministicScalarFunction("reach", 1, func(_ *modernc.FunctionContext, args []driver.Value) (driver.Value, error) {
		reach("index")
		return args[0], nil
	})
}

type killingTracer struct{}

func (killingTracer) TraceQueryStart(ctx context.Context, _ *pgx.Conn, query pgx.TraceQueryStartData) context.Context {
	reach(query.SQL)
	return ctx
}

func (killingTracer) TraceQueryEnd(context.Context, *pgx.Conn, pgx.TraceQueryEndData) {}

func TestConvertingProcess(t *testing.T) {
	kind, name, _ := strings.Cut(os.Getenv(placeVariable), " ")
	switch kind {
	case "sqlite":
		require.NoError(t, scenario.Must(scenario.Open(t.Context(), kind, name)).Close())
	case "postgres":
		pool := connectPostgres(t, func(c *pgxpool.Config) { c.ConnConfig.Tracer = killingTracer{} })
		require.NoError(t, postgres.Migrate(t.Context(), pool, &postgres.Options{Schema: name, BusyTimeout: processes.Patience}))
	case "mongo":
		monitor := &event.CommandMonitor{Succeeded: func(_ context.Context, e *event.CommandSucceededEvent) { reach(e.CommandName) }}
		client := connectMongo(t, options.Client().SetMonitor(monitor))
		require.NoError(t, mongo.Migrate(t.Context(), client, &mongo.Options{Database: name, Prefix: scenario.Prefix, BusyTimeout: processes.Patience}))
	default:
		t.Skip("another test runs it")
	}
}

func TestKilledConversionRunsAgain(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	points := map[string][]string{
		"sqlite":   {"index"},
		"postgres": {"SELECT clock_timestamp", "WITH renamed"}, // before and after the copy
		"mongo":    {"createIndexes", "update", "collMod", "dropIndexes", "create", "commitTransaction", "insert", "dropIndexes", "delete"},
	}
	onEachBackend(t, func(t *testing.T, at processes.Place) {
		written := fill(t, at)
		if at.Kind == "sqlite" {
			db := connectSQLite(t, at)
			scenario.Must(db.ExecContext(t.Context(), "CREATE INDEX mine ON app_events (reach(number))"))
			require.NoError(t, db.Close())
		}
		for _, point := range points[at.Kind] {
			out, err := converting(t, at, point).Output()
			require.EqualError(t, err, "signal: killed", "at %s: %s", point, out)
			requireUnconverted(t, at)
			switch {
			case at.Kind != "mongo":
				requireReleaseAnswers(t, at, "read", written)
			case point == "commitTransaction":
				requireReleaseAnswers(t, at, "write", "[]")
			}
		}
		openWhole(t, at, written)
	})
}

func TestManyProcessesConvertAtOnce(t *testing.T) {
	tier.Slow(t)
	t.Parallel()
	onEachBackend(t, func(t *testing.T, at processes.Place) {
		written := fill(t, at)
		var wg sync.WaitGroup
		for range 4 {
			cmd := converting(t, at, "")
			wg.Go(func() {
				out, err := cmd.Output()
				assert.NoError(t, err, "%s", out)
			})
		}
		wg.Wait()
		openWhole(t, at, written)
	})
}
