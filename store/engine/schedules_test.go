package engine_test

import (
	"context"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	_ "time/tzdata"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/internal/jobqueue"
	"github.com/countersign/countersign/store/engine/internal/schema"
	"github.com/countersign/countersign/store/engine/internal/table"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// interrupted calls before ahead of each transaction.
type interrupted struct {
	driver.Driver
	before func()
}

func (d interrupted) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	d.before()
	return d.Driver.Transact(ctx, body)
}

func setSchedule(t *testing.T, db occurrence.Schedules, s occurrence.Schedule) {
	t.Helper()
	require.NoError(t, db.SetSchedule(t.Context(), occurrence.SetSchedule{Schedule: s}))
}

// A worker records a tick in one transaction, and moves the schedule on in the next. A deployment can come before each.
func TestTriggerIsRenamedWhileAWorkerTicks(t *testing.T) {
	for recorded := range 2 {
		synctest.Test(t, func(t *testing.T) {
			deployed := usedStore(t)
			hourly := occurrence.Schedule{ID: "s", Trigger: "old", Cron: "@hourly"}
			setSchedule(t, engine.New(engine.DriverOf(deployed.Store), engine.Options{BusyTimeout: time.Minute}), hourly)
			time.Sleep(90 * time.Minute)
			transactions := 0
			worker := engine.New(interrupted{engine.DriverOf(deployed.Store), func() {
				if transactions == recorded {
					hourly.Trigger = "new"
					setSchedule(t, deployed, hourly)
				}
				transactions++
			}}, engine.Options{BusyTimeout: time.Minute})
			for range 2 {
				_, err := worker.TickSchedules(t.Context(), countersign.DefaultScope())
				require.NoError(t, err)
			}
			countersigntest.Jobs[any](t, deployed, "old", recorded)
			countersigntest.Jobs[any](t, deployed, "new", 1-recorded)
		})
	}
}

func TestLargeDueTicksOfAChangedScheduleTakeSeveralTransactions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db, c := counted()
		payload := strconv.Quote(strings.Repeat("x", occurrence.MaxPayloadBytes/2))
		ticks := (8<<20)/len(payload) + 2
		s := occurrence.Schedule{ID: "s", Trigger: "t", Cron: "@hourly", Missed: occurrence.MissedAll, Payload: []byte(payload)}
		setSchedule(t, db, s)
		time.Sleep(time.Duration(ticks) * time.Hour)
		c.transactions.Store(0)
		s.Cron = "@yearly"
		setSchedule(t, db, s)
		assert.EqualValues(t, 2, c.transactions.Load())
		status, err := db.ReadQueue(t.Context(), countersign.DefaultScope())
		require.NoError(t, err)
		assert.Equal(t, ticks, status[0].Counts[occurrence.Waiting])
	})
}

func TestChangedScheduleKeepsWhatItsOptionsSayOfADueTick(t *testing.T) {
	for name, c := range map[string]struct {
		before occurrence.Schedule
		want   int
	}{
		"a tick that is on time":   {occurrence.Schedule{Missed: occurrence.MissedSkip}, 2},
		"behind an unfinished job": {occurrence.Schedule{SkipIfUnfinished: true}, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				db, s := memory.New(), c.before
				s.ID, s.Trigger, s.Cron = "s", "t", "0 2 * * *"
				setSchedule(t, db, s)
				time.Sleep(2 * time.Hour)
				_, err := db.TickSchedules(t.Context(), countersign.DefaultScope())
				require.NoError(t, err)
				time.Sleep(24*time.Hour + time.Minute)
				s.TimeZone = "Asia/Tokyo"
				setSchedule(t, db, s)
				countersigntest.Jobs[any](t, db, "t", c.want)
			})
		})
	}
}

func TestWorkerThatWasPausedRecordsNoTickWhoseIDHasExpired(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := t.Context()
		scope := countersign.DefaultScope()
		db := memory.New()
		setSchedule(t, db, occurrence.Schedule{ID: "s", Trigger: "t", Cron: "@hourly"})
		time.Sleep(90 * time.Minute)
		tickAndForget := sync.OnceFunc(func() {
			_, err := db.TickSchedules(ctx, scope)
			require.NoError(t, err)
			claimed, err := db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: scope, Worker: "other"})
			require.NoError(t, err)
			_, err = db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: scope, Lease: claimed[0].Lease})
			require.NoError(t, err)
			time.Sleep(time.Minute)
			pruned, err := retention.PruneAll(ctx, db, retention.Policy{Jobs: time.Second, JobIDs: time.Second}, nil)
			require.NoError(t, err)
			require.Equal(t, 1, pruned.JobIDs)
		})
		paused := engine.New(interrupted{engine.DriverOf(db.Store), tickAndForget}, engine.Options{BusyTimeout: time.Hour})
		_, err := paused.TickSchedules(ctx, scope)
		require.NoError(t, err)
		assert.Zero(t, countRows(t, db, "occurrences", ""))
	})
}

// storeExpression changes the expression of the default queue's schedules without any check.
func storeExpression(t *testing.T, db *memory.Store, cron string) {
	require.NoError(t, engine.DriverOf(db.Store).Transact(t.Context(), func(ctx context.Context, tx driver.Tx) error {
		queue := jobqueue.FindQueues(countersign.DefaultScope())
		require.NoError(t, tx.Read(ctx, &queue.Read))
		stored := table.Find(jobqueue.SchedulesOf, schema.ScheduleRow{Queue: queue.Rows()[0].Key})
		require.NoError(t, tx.Read(ctx, &stored.Read))
		row := stored.Rows()[0]
		row.Cron = cron
		return tx.Write(ctx, table.Put(schema.ScheduleTable, row).Write)
	}))
}

func TestOnlyAStoredScheduleKeepsAMistakenExpression(t *testing.T) {
	for cron, ticks := range map[string]int{"*/90 * * * *": 1, "0 * 31 6 *": 0} {
		synctest.Test(t, func(t *testing.T) {
			db := memory.New()
			mistaken := occurrence.SetSchedule{Schedule: occurrence.Schedule{ID: "s", Trigger: "report", Cron: cron}}
			require.ErrorIs(t, db.SetSchedule(t.Context(), mistaken), countersign.ErrMalformed, "a new trigger")
			setSchedule(t, db, occurrence.Schedule{ID: "s", Trigger: "report", Cron: "@hourly"})
			require.ErrorIs(t, db.SetSchedule(t.Context(), mistaken), countersign.ErrMalformed, "a new expression")

			storeExpression(t, db, cron)
			mistaken.Schedule.Payload = []byte("1")
			require.NoError(t, db.SetSchedule(t.Context(), mistaken))
			time.Sleep(time.Hour)
			_, err := db.TickSchedules(t.Context(), countersign.DefaultScope())
			require.NoError(t, err)
			countersigntest.Jobs[any](t, db, "report", ticks)

			mistaken.Schedule.ID = "other"
			require.ErrorIs(t, db.SetSchedule(t.Context(), mistaken), countersign.ErrMalformed, "a new id")
		})
	}
}
