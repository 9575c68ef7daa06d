package app_test

import (
	"bytes"
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// retentionOf returns the retention of the answers and the jobs, and the problems of all kinds.
func retentionOf(t *testing.T, db store.Backend) (answersAndJobs string, problems map[string]string) {
	t.Helper()
	storage, err := ops.ReadStorage(t.Context(), db)
	require.NoError(t, err)
	problems = map[string]string{}
	for _, k := range storage.Kinds {
		if k.Problem != "" {
			problems[k.Name] = k.Problem
		}
	}
	return fmt.Sprint(storage.Kinds[0].Retention, " ", storage.Kinds[1].Retention), problems
}

func TestForeverEndsTheWarningsOfPruning(t *testing.T) {
	const day = 24 * time.Hour
	forever := app.Options{Keep: app.Forever}
	for name, c := range map[string]struct {
		keep    time.Duration // of the first service
		second  app.Options
		overlap time.Duration
		want    string // after the first one has stopped
		isAlarm bool
	}{
		"a deployment":     {keep: 30 * day, second: forever, want: "for_ever for_ever"},
		"a rolling one":    {keep: time.Hour, second: forever, overlap: 20 * time.Minute, want: "for_ever for_ever"},
		"of one kind":      {keep: day, second: app.Options{Keep: day, Retention: retention.Policy{Jobs: app.Forever}}, want: "period for_ever"},
		"another service":  {keep: day, second: forever, overlap: 4 * time.Hour, want: "period period", isAlarm: true},
		"a forgotten Keep": {keep: day, want: "period period", isAlarm: true},
		"in the role web":  {keep: day, second: app.Options{Keep: app.Forever, Role: app.Web}, want: "period period", isAlarm: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db := newStore(t)
				stopFirst := start(t, app.New(db, app.Options{Keep: c.keep}))
				time.Sleep(70 * time.Minute)
				c.second.Logger = new(journal).logger()
				start(t, app.New(db, c.second))
				for range 20 {
					time.Sleep(c.overlap / 20)
					shown, _ := retentionOf(t, db)
					require.Equal(t, "period period", shown, "while the first one runs")
				}
				require.NoError(t, stopFirst())
				var shown string
				var problems map[string]string
				for range 30 {
					time.Sleep(10 * time.Minute)
					shown, problems = retentionOf(t, db)
					require.True(t, c.isAlarm || len(problems) == 0, problems)
				}
				assert.Equal(t, c.want, shown)
				assert.Equal(t, c.isAlarm, problems["answers"] == "stopped")
			})
		})
	}
}

func TestForeverLeavesAStoreEmptyForAnImport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		from, to := newStore(t), newStore(t)
		start(t, app.New(from, app.Options{Keep: app.Forever}))
		start(t, app.New(to, app.Options{Keep: app.Forever}))
		synctest.Wait()
		shown, _ := retentionOf(t, to)
		require.Equal(t, "for_ever for_ever", shown)
		var export bytes.Buffer
		require.NoError(t, storeadmin.Export(t.Context(), from.Store, &export))
		require.NoError(t, storeadmin.Import(t.Context(), to.Store, &export))
	})
}

// A heldDriver has the old snapshot of a connection, unless pid is 0.
type heldDriver struct {
	driver.Driver
	pid atomic.Int64
}

func (d *heldDriver) FindOldSnapshot(context.Context) (*inspect.OldSnapshot, error) {
	if d.pid.Load() == 0 {
		return nil, nil
	}
	return &inspect.OldSnapshot{Holder: inspect.ConnectionHolder, PID: int(d.pid.Load()), Transactions: time.Now().Unix()}, nil
}

func TestOldSnapshotIsLoggedWithoutARelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		server := &heldDriver{Driver: engine.DriverOf(newStore(t).Store)}
		log := new(journal)
		start(t, app.New(engine.New(server, engine.Options{}), app.Options{Keep: app.Forever, Logger: log.logger()}))
		time.Sleep(time.Hour)
		assert.Empty(t, log.warnings())
		server.pid.Store(4711)
		time.Sleep(time.Hour)
		log.requireOne(t, "blocks vacuum", "pg_terminate_backend(4711)")
		server.pid.Store(4712)
		time.Sleep(time.Hour)
		assert.Len(t, log.warnings(), 2)
	})
}
