package occurrence_test

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/memory"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

type ReportArgs struct{ Region string }

var Report = occurrence.Define[ReportArgs]("daily-report", occurrence.JobOptions{})

type settableClock struct{ now time.Time }

func (c *settableClock) Now() time.Time { return c.now }

// A schedule is stored, so a tick that came while no worker ran is not lost.
func ExampleJob_Schedule() {
	ctx := context.Background()
	clock := &settableClock{time.Date(2027, 1, 4, 6, 0, 0, 0, time.UTC)}
	db := memory.OpenWith(memory.NewMedium(), &memory.Options{Clock: clock}) // or sqlite.Open, postgres.Open, mongo.Open

	err := Report.Schedule(ctx, db, "CRON_TZ=Europe/Berlin 0 8 * * MON-FRI", ReportArgs{Region: "north"})
	if err != nil {
		log.Fatal(err)
	}
	worker := occurrence.NewWorker(db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	Report.Handle(worker, func(_ context.Context, args ReportArgs, job occurrence.Claimed) error {
		fmt.Println("report for", args.Region, "until", job.ScheduledAt())
		return nil
	})

	clock.now = clock.now.Add(3 * time.Hour)
	if _, err := worker.RunDue(ctx); err != nil { // a service calls Run
		log.Fatal(err)
	}
	// Output: report for north until 2027-01-04 07:00:00 +0000 UTC
}

func ExampleScheduleOptions() {
	ctx := context.Background()
	db := memory.New()
	north := &occurrence.ScheduleOptions{ID: "north", SkipIfUnfinished: true}
	err := Report.Schedule(ctx, db, "@every 30s", ReportArgs{Region: "north"}, north)
	fmt.Println(err)
	err = Report.Unschedule(ctx, db, north)
	fmt.Println(err)
	// Output:
	// <nil>
	// <nil>
}

// reportWorker returns a worker that notes the time of each tick.
func reportWorker(db occurrence.Queue, o occurrence.WorkerOptions, ticks *[]time.Time) *occurrence.Worker {
	w := occurrence.NewWorker(db, countersign.DefaultScope(), o)
	Report.Handle(w, func(_ context.Context, _ ReportArgs, job occurrence.Claimed) error {
		*ticks = append(*ticks, job.ScheduledAt())
		return nil
	})
	return w
}

func runWorkerFor(t *testing.T, w *occurrence.Worker, d time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	assert.ErrorIs(t, w.Run(ctx), context.DeadlineExceeded)
}

// Each start sets the schedule before its worker looks, with another spelling and payload.
func TestRestartsLoseNoTick(t *testing.T) {
	for _, spellings := range [][]string{{"@every 1h", "@every 60m"}, {"@hourly", "TZ=utc 0 0 */1 * * ?"}} {
		database := countersigntest.Memory(t)
		start := time.Date(2027, 1, 1, 0, 0, 0, 0, time.UTC)
		database.Set(start)
		db := database.Open()
		var ticks []time.Time
		for n := range 6 {
			require.NoError(t, Report.Schedule(t.Context(), db, spellings[n%2], ReportArgs{Region: fmt.Sprint(n)}, nil))
			_, err := reportWorker(db, occurrence.WorkerOptions{}, &ticks).RunDue(t.Context())
			require.NoError(t, err)
			database.Advance(25 * time.Minute)
		}
		assert.Equal(t, []time.Time{start.Add(time.Hour), start.Add(2 * time.Hour)}, ticks, spellings[0])
	}
}

func TestRunningWorkerNoticesANewSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		db := memory.New()
		time.AfterFunc(5500*time.Millisecond, func() { assert.NoError(t, Report.Schedule(t.Context(), db, "* * * * * *", ReportArgs{})) })
		time.AfterFunc(10500*time.Millisecond, func() { assert.NoError(t, Report.Unschedule(t.Context(), db)) })
		var ticks []time.Time
		runWorkerFor(t, reportWorker(db, occurrence.WorkerOptions{}, &ticks), 20*time.Second)
		assert.Len(t, ticks, 5)
	})
}

func TestSchedulesThatRecordNothingAreLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var atStart, ofWorker bytes.Buffer
		defer slog.SetDefault(slog.Default())
		slog.SetDefault(slog.New(slog.NewTextHandler(&atStart, nil)))
		db := memory.New()
		require.NoError(t, Report.Schedule(t.Context(), db, "0 0 30 2 *", ReportArgs{}, &occurrence.ScheduleOptions{ID: "off"}))
		require.NoError(t, Report.Schedule(t.Context(), db, "@hourly", ReportArgs{}))
		assert.Equal(t, 1, strings.Count(atStart.String(), "never ticks"))
		_, err := db.RegisterTriggers(t.Context(), trigger.RegisterTriggers{
			EventStore: countersign.DefaultScope().EventStore, Triggers: []trigger.Trigger{{ID: Report.Trigger(), Schema: []byte(`{"required":["Country"]}`)}},
		})
		require.NoError(t, err)

		runWorkerFor(t, reportWorker(db, occurrence.WorkerOptions{Logger: slog.New(slog.NewTextHandler(&ofWorker, nil))}, nil), 150*time.Minute)
		assert.Equal(t, 1, strings.Count(ofWorker.String(), "never ticks"), &ofWorker)
		assert.Equal(t, 2, strings.Count(ofWorker.String(), "was not recorded"), &ofWorker)
		all, err := db.ListSchedules(t.Context(), countersign.Scope{})
		require.NoError(t, err)
		for _, s := range all {
			next, err := s.Next()
			require.NoError(t, err)
			assert.Equal(t, s.ID == "off", next.IsZero())
		}
	})
}

func TestScheduleOfATenantRegistersItsTrigger(t *testing.T) {
	db := memory.New()
	tenant := countersign.Scope{EventStore: "shop", Namespace: "eu"}
	require.NoError(t, Report.Schedule(t.Context(), db, "@daily", ReportArgs{}, &occurrence.ScheduleOptions{Scope: tenant, TimeZone: "Asia/Tokyo", Missed: occurrence.MissedAll}))
	all, err := db.ListSchedules(t.Context(), tenant)
	require.NoError(t, err)
	require.Len(t, all, 1)
	assert.Equal(t, occurrence.Schedule{
		ID: "daily-report", Trigger: "daily-report", Cron: "@daily", TimeZone: "Asia/Tokyo", Payload: []byte(`{"Region":""}`), Missed: occurrence.MissedAll,
	}, all[0].Schedule)
}

func TestMistakesInSchedulingAreRefused(t *testing.T) {
	db := memory.New()
	var none *occurrence.Job[int]
	for _, err := range []error{
		Report.Schedule(t.Context(), nil, "@daily", ReportArgs{}),
		Report.Schedule(t.Context(), db, "daily", ReportArgs{}),
		Report.Schedule(t.Context(), db, "@daily", ReportArgs{}, nil, nil),
		occurrence.Define[func()]("f", occurrence.JobOptions{}).Schedule(t.Context(), db, "@daily", func() {}),
		none.Schedule(t.Context(), db, "@daily", 1),
		none.Unschedule(t.Context(), db),
	} {
		assert.ErrorIs(t, err, countersign.ErrMalformed)
	}
	assert.Zero(t, occurrence.Claimed{IdempotencyID: "report/2027-01-01T00:00:00Z"}.ScheduledAt())
}

func TestUnscheduleLeavesTheScheduleOfAnotherJob(t *testing.T) {
	db := memory.New()
	north := &occurrence.ScheduleOptions{ID: "north"}
	cleanup := occurrence.Define[ReportArgs]("cleanup", occurrence.JobOptions{})
	require.NoError(t, Report.Schedule(t.Context(), db, "@daily", ReportArgs{}, north))
	require.ErrorAs(t, cleanup.Schedule(t.Context(), db, "@hourly", ReportArgs{}, north), new(*occurrence.ScheduleConflictError))
	require.NoError(t, cleanup.Unschedule(t.Context(), db, north))
	all, err := db.ListSchedules(t.Context(), countersign.Scope{})
	require.NoError(t, err)
	require.Len(t, all, 1)
	assert.Equal(t, Report.Trigger(), all[0].Trigger)
}

func TestSecondScheduleWithoutAnIDIsRefused(t *testing.T) {
	type call struct {
		cron, region string
		options      occurrence.ScheduleOptions
	}
	first := call{cron: "@daily", region: "north"}
	for name, second := range map[string]call{
		"payload":   {cron: "@daily", region: "south"},
		"times":     {cron: "@hourly", region: "north"},
		"zone":      {"@daily", "north", occurrence.ScheduleOptions{TimeZone: "Asia/Tokyo"}},
		"limit key": {"@daily", "north", occurrence.ScheduleOptions{LimitKey: "ann"}},
		"missed":    {"@daily", "north", occurrence.ScheduleOptions{Missed: occurrence.MissedAll}},
	} {
		t.Run(name, func(t *testing.T) {
			database := countersigntest.Memory(t)
			db := database.Open()
			set := func(db occurrence.Scheduler, c call) error {
				return Report.Schedule(t.Context(), db, c.cron, ReportArgs{Region: c.region}, &c.options)
			}
			require.NoError(t, set(db, first))
			before, err := db.ListSchedules(t.Context(), countersign.Scope{})
			require.NoError(t, err)
			database.Advance(59 * time.Second)
			err = set(db, second)
			require.ErrorAs(t, err, new(*occurrence.ScheduleConflictError))
			assert.ErrorContains(t, err, "its own ID")
			err = db.InTx(t.Context(), func(_ context.Context, tx *memory.Tx) error { return set(tx, second) })
			require.ErrorAs(t, err, new(*occurrence.ScheduleConflictError))
			after, err := db.ListSchedules(t.Context(), countersign.Scope{})
			require.NoError(t, err)
			assert.Equal(t, before, after)

			database.Advance(time.Second)
			assert.NoError(t, set(db, second), "a minute later")
			assert.NoError(t, set(database.Open(), first), "a deployment")
		})
	}
}

func TestDeliberateChangesOfAScheduleAreAccepted(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	set := func(db *memory.Store, cron, region, id string) {
		t.Helper()
		require.NoError(t, Report.Schedule(t.Context(), db, cron, ReportArgs{Region: region}, &occurrence.ScheduleOptions{ID: id}))
	}
	set(db, "@daily", "north", "")
	set(db, "0 0 * * *", "north", "") // the same times
	set(database.Open(), "@daily", "south", "")
	set(db, "@daily", "east", "") // it replaces the schedule of another process
	require.NoError(t, Report.Unschedule(t.Context(), db))
	set(db, "@daily", "north", "")
	for _, id := range []string{"own", Report.Trigger()} {
		set(db, "@daily", "east", id)
		set(db, "@hourly", "west", id)
	}
}
