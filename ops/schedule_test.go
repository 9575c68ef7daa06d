package ops_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A reportDesk has the schedule "daily" of the job kind "report". Its clock begins on Saturday, 2000-01-01, at midnight in UTC.
type reportDesk struct {
	*testing.T
	db      *memory.Store
	worker  *occurrence.Worker
	failure error // of the handler
}

func newReportDesk(t *testing.T, expression string) *reportDesk {
	d := &reportDesk{T: t, db: memory.New()}
	d.worker = occurrence.NewWorker(d.db, countersign.DefaultScope(), occurrence.WorkerOptions{})
	occurrence.Handle(d.worker, "report", func(context.Context, any, occurrence.Claimed) error { return d.failure })
	d.set(expression)
	return d
}

func (d *reportDesk) set(expression string) {
	s := occurrence.Schedule{ID: "daily", Trigger: "report", Cron: expression, TimeZone: "Europe/Berlin"}
	require.NoError(d, d.db.SetSchedule(d.Context(), occurrence.SetSchedule{Schedule: s}))
}

func (d *reportDesk) workAfter(pause time.Duration) {
	time.Sleep(pause)
	_, err := d.db.TickSchedules(d.Context(), countersign.DefaultScope())
	require.NoError(d, err)
	_, err = d.worker.RunDue(d.Context())
	require.NoError(d, err)
}

func (d *reportDesk) row() ops.Item {
	page, err := ops.List(d.Context(), d.db, ops.Filter{Kind: countersign.ScheduleSubject})
	require.NoError(d, err)
	require.Len(d, page.Items, 1)
	return page.Items[0]
}

func reportOf(tick string) countersign.Subject {
	return countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.DefaultScope(), "report", "schedule/daily/"+tick))
}

func TestScheduleIsTitledInWordsOrByItsExpression(t *testing.T) {
	d := newReportDesk(t, "30 9 * * MON-FRI")
	assert.Equal(t, "report every weekday at 09:30 (Europe/Berlin)", d.row().Title)
	d.set("*/7 * * * *")
	assert.Equal(t, "report at */7 * * * * Europe/Berlin", d.row().Title)
}

func TestScheduleRowHasItsLastRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newReportDesk(t, "30 9 * * *")
		assert.Equal(t, "No recent run was found.", d.row().Note)
		d.workAfter(24 * time.Hour)
		d.failure = occurrence.Never(errors.New("no printer"))
		d.workAfter(24 * time.Hour)
		want := "Last run: 2000-01-02 09:30:00 CET, quarantined, " + string(reportOf("2000-01-02T08:30:00Z"))
		assert.Equal(t, want, d.row().Note)

		d.set("0 7 * * *")
		assert.Equal(t, want, d.row().Note, "the new expression does not lead to it")
	})
}

func TestOtherJobsOfItsKindDoNotHideTheLastRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newReportDesk(t, "30 9 * * *")
		d.workAfter(24 * time.Hour)
		for n := range 20 {
			require.NoError(t, occurrence.RecordFollowUp(t.Context(), d.db, "report", fmt.Sprint(n), n))
			d.workAfter(time.Second)
		}
		assert.Equal(t, "Last run: 2000-01-01 09:30:00 CET, completed, "+string(reportOf("2000-01-01T08:30:00Z")), d.row().Note)
		assert.Equal(t, "2000-01-01T09:30:00+01:00", d.row().LastRunAt.Format(time.RFC3339))
		assert.Equal(t, "completed", d.row().LastRunState)
	})
}

func TestScheduleStoryHasItsLastRunsAcrossGaps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := newReportDesk(t, "*/15 * * * *")
		for range 7 {
			d.workAfter(24*time.Hour + time.Minute) // only the last tick of each day is recorded
		}
		story := show(t, d.db, d.row().Subject)
		assert.Equal(t, `Its expression is "*/15 * * * *". `+d.row().Note, story.Items[0].Note)
		var want, runs []countersign.Subject
		for day := 4; day <= 8; day++ {
			want = append(want, reportOf(fmt.Sprintf("2000-01-0%dT00:00:00Z", day)))
		}
		for _, e := range story.Entries {
			if e.What == "ran" {
				runs = append(runs, e.Link)
				assert.Equal(t, "its job is completed", e.Detail)
			}
		}
		assert.Equal(t, want, runs)
		assert.Len(t, story.Items, 2+len(want), "with the schedule and its job kind")
	})
}

func TestScheduleOfAFlowHasItsNameAndMarksARunThatHasFailed(t *testing.T) {
	for input, want := range map[string]string{"fails": "failed", "stuck": "held", "doubts": "in_doubt", "sleeps": "sleeping"} {
		s := newFlowShop(t, byInput)
		s.start("completes") // so that the kind exists
		nightly := occurrence.Schedule{ID: "nightly", Trigger: checkoutFlow.Trigger(), Cron: "0 3 * * *", Payload: []byte(`"` + input + `"`)}
		require.NoError(t, s.db.SetSchedule(t.Context(), occurrence.SetSchedule{Schedule: nightly}))
		s.Advance(24 * time.Hour)
		s.work()

		story := show(t, s.db, locate(t, s.db, "nightly").Matches[0].Subject)
		assert.Equal(t, "flow:checkout every day at 03:00 (UTC)", story.Items[0].Title)
		assert.Contains(t, story.Items[0].Note, " UTC, "+want+", job/")
		at := slices.IndexFunc(story.Entries, func(e ops.Entry) bool { return e.What == "ran" })
		require.GreaterOrEqual(t, at, 0)
		assert.Equal(t, input != "sleeps", story.Entries[at].Failed, input)
	}
}
