package differential

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// inEachViewedStore runs a test with a clock that is some time behind. The views read the real clock, so the test moves its own up to now.
func inEachViewedStore(t *testing.T, behind time.Duration, test func(t *testing.T, c console, clock *movedClock)) {
	t.Helper()
	for _, name := range []string{"sqlite", "postgres"} {
		t.Run(name, func(t *testing.T) {
			// The fraction would be rounded up to the next second, and the zone shows whether stored times are read with theirs.
			start := time.Now().Add(-behind).Truncate(time.Second).Add(-100 * time.Microsecond)
			clock := &movedClock{start.In(time.FixedZone("", 2*60*60))}
			test(t, openConsole(t, name, clock), clock)
		})
	}
}

// The lists, status, health and the views count the same jobs for each reason. The tests of observe/otel do that for the metrics.
func TestReasonsAgree(t *testing.T) {
	t.Parallel()
	inEachViewedStore(t, incident.WaitsDuration, func(t *testing.T, c console, clock *movedClock) {
		want := incident.FillWaits(t, c.db, clock.advance)
		require.Len(t, want, len(jobwait.All()))
		assert.Equal(t, want, reasonsInLists(t, c.db), "lists")
		assert.Equal(t, want, reasonsInStatus(t, c.db), "status")
		assert.Equal(t, want, reasonsInHealth(t, c.db), "health")
		compareJobsInView(t, c)

		why := map[string]string{}
		for _, row := range c.view(t, "unfinished_work", "name") {
			if row["kind"] == "job" {
				why[row["wait_reason"]] = row["why"]
			}
		}
		assert.Equal(t, map[string]string{
			"due":               "no worker has claimed it",
			"scheduled":         "its time has not come",
			"retrying":          "it has failed, and is tried again",
			"sleeping":          "it sleeps",
			"awaiting_signal":   "it waits for a signal",
			"awaiting_children": "it waits for its children",
			"in_doubt":          "nobody knows whether one of its calls has happened",
			"held":              "it is held until the cause in its last error is gone",
			"rate_limited":      "it waits for the rate limit of its trigger",
			"behind_order_key":  "it waits for an earlier job with its order key",
		}, why)
	})
}

// Older releases store neither the reason of a wait nor the first failure. The backfill adds both.
func TestReasonsAgreeOnRowsOfOlderReleases(t *testing.T) {
	t.Parallel()
	inEachViewedStore(t, incident.WaitsDuration, func(t *testing.T, c console, clock *movedClock) {
		want := incident.FillWaits(t, c.db, clock.advance)
		without := "CAST(json_remove(CAST(acts AS TEXT), '$.Wait', '$.FailingSince') AS BLOB)"
		if c.tables != "app_" {
			without = "convert_to(replace(replace(convert_from(acts, 'UTF8'), '\"Wait\":', '\"A\":'), '\"FailingSince\":', '\"B\":'), 'UTF8')"
		}
		c.query(t, "UPDATE "+c.tables+"occurrences SET acts = "+without+" WHERE acts IS NOT NULL RETURNING number")
		repeatBackfill(t, c.db)
		assert.Equal(t, want, reasonsInStatus(t, c.db))
		compareJobsInView(t, c)
	})
}

func repeatBackfill(t *testing.T, db store.Backend) {
	t.Helper()
	require.NoError(t, port.Of(db).(port.Setup).RepeatBackfill(t.Context()))
}

// A rate limit explains a backlog only while workers use it up.
func TestReasonsAgreeOnRateLimits(t *testing.T) {
	t.Parallel()
	const waiting = 2
	hourly := occurrence.RateLimit{Count: 1, Period: time.Hour}
	bursting := occurrence.RateLimit{Count: 3, Period: 3 * time.Hour, Burst: 3}
	for name, c := range map[string]struct {
		limit occurrence.RateLimit
		begun int           // jobs
		ago   time.Duration // when they began
		want  jobwait.Wait
	}{
		"it is used up":          {hourly, 1, time.Minute, jobwait.RateLimited},
		"a worker is about to":   {hourly, 1, time.Hour + time.Second, jobwait.RateLimited},
		"the workers have gone":  {hourly, 1, 2 * time.Hour, jobwait.Due},
		"a burst is used up":     {bursting, 3, 30 * time.Minute, jobwait.RateLimited},
		"a burst is not used up": {bursting, 3, 90 * time.Minute, jobwait.Due},
	} {
		t.Run(name, func(t *testing.T) {
			inEachViewedStore(t, c.ago, func(t *testing.T, in console, clock *movedClock) {
				job := occurrence.Define[int]("mail", occurrence.JobOptions{})
				for i := range c.begun + waiting {
					_, err := job.Record(t.Context(), in.db, i, nil)
					require.NoError(t, err)
				}
				_, err := in.db.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Scope: shop, Trigger: "mail", RateLimit: c.limit, LiveLeases: c.begun})
				require.NoError(t, err)
				claimed, err := in.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: shop, Worker: "w", Triggers: []string{"mail"}, Max: c.begun})
				require.NoError(t, err)
				require.Len(t, claimed, c.begun)
				for _, begun := range claimed {
					_, err := in.db.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: shop, Lease: begun.Lease})
					require.NoError(t, err)
				}
				clock.advance(c.ago)
				assert.Equal(t, waiting, reasonsInStatus(t, in.db)[c.want])
				compareJobsInView(t, in)
			})
		})
	}
}

// A job is failing during its next attempt too. Jobs wait behind one that runs, and behind a compensation, which shares the rate limit.
func TestReasonsAgreeOnAttemptsAndCompensations(t *testing.T) {
	t.Parallel()
	inEachViewedStore(t, time.Minute, func(t *testing.T, c console, clock *movedClock) {
		record := func(job *occurrence.Job[int], orderKeys ...string) {
			for _, key := range orderKeys {
				_, err := job.Record(t.Context(), c.db, 1, &occurrence.RecordOptions{OrderKey: key})
				require.NoError(t, err)
			}
		}
		mail := occurrence.Define[int]("mail", occurrence.JobOptions{})
		record(mail, "ann", "ann")
		charge := occurrence.Define[int]("charge", occurrence.JobOptions{Attempts: 1, RateLimit: occurrence.RateLimit{Count: 1, Period: time.Hour}})
		record(charge, "bob", "bob")

		fail := func(context.Context, int, occurrence.Claimed) error { return errors.New("no") }
		worker := occurrence.NewWorker(c.db, shop, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
		mail.Handle(worker, fail)
		charge.Handle(worker, fail)
		charge.OnGiveUp(worker, func(context.Context, int, occurrence.Claimed, occurrence.Occurrence) error { return nil })
		_, err := worker.RunDue(t.Context())
		require.NoError(t, err)
		clock.advance(time.Minute)
		claimed, err := c.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: shop, Worker: "w", Triggers: []string{"mail"}, Lease: occurrence.MaxLease})
		require.NoError(t, err)
		require.Len(t, claimed, 1)

		_, rows := c.query(t, "SELECT place, state, wait_reason, CASE WHEN failing_since IS NOT NULL THEN 'failing' END FROM "+c.tables+"unfinished_work")
		assert.ElementsMatch(t, [][]string{
			{"mail", "claimed", "", "failing"},
			{"mail", "waiting", "behind_order_key", ""},
			{"charge", "quarantined", "", ""},
			{"charge", "waiting", "behind_order_key", ""},
			{"charge:give-up", "waiting", "rate_limited", ""},
		}, rows)
		compareJobsInView(t, c)
	})
}

// compareJobsInView compares the reasons, the failures and the age of each trigger with the overview.
func compareJobsInView(t *testing.T, c console) {
	t.Helper()
	overview, err := ops.ReadOverview(t.Context(), c.db)
	require.NoError(t, err)
	var want, got []string
	for _, p := range overview.Places {
		if p.Kind != ops.TriggerPlace {
			continue
		}
		want = append(want, fmt.Sprint(p.Name, " since ", shown(p.Since), ", ", p.Failing, " failing since ", shown(p.FailingSince)))
		for wait, count := range backlog.ByWait(p.Waits) {
			if count > 0 {
				want = append(want, fmt.Sprint(p.Name, " ", wait, " ", count))
			}
		}
	}
	jobs := " FROM " + c.tables + "unfinished_work WHERE kind = 'job'"
	_, ages := c.query(t, "SELECT place, min(waiting_since), count(failing_since), min(failing_since)"+jobs+" GROUP BY place")
	for _, row := range ages {
		got = append(got, row[0]+" since "+row[1]+", "+row[2]+" failing since "+row[3])
	}
	_, reasons := c.query(t, "SELECT place, wait_reason, count(*)"+jobs+" AND wait_reason IS NOT NULL GROUP BY place, wait_reason")
	for _, row := range reasons {
		got = append(got, row[0]+" "+row[1]+" "+row[2])
	}
	assert.ElementsMatch(t, want, got)
}

func reasonsInLists(t *testing.T, db store.Backend) map[jobwait.Wait]int {
	t.Helper()
	counts := map[jobwait.Wait]int{}
	for _, wait := range jobwait.All() {
		page, err := ops.List(t.Context(), db, ops.Filter{Kind: countersign.JobSubject, State: occurrence.State(wait)})
		require.NoError(t, err)
		require.Empty(t, page.Next)
		counts[wait] = len(page.Items)
	}
	return counts
}

func reasonsInStatus(t *testing.T, db store.Backend) map[jobwait.Wait]int {
	t.Helper()
	status, err := ops.Status(t.Context(), db)
	require.NoError(t, err)
	var sum ops.WaitCounts
	for _, b := range status {
		sum = backlog.AddWaits(sum, backlog.ByWait(b.Waits))
	}
	return backlog.ByWait(sum)
}

// reasonsInHealth decodes the body into a map, so the names in JSON must be those of the lists.
func reasonsInHealth(t *testing.T, db store.Backend) map[jobwait.Wait]int {
	t.Helper()
	response := checkHealth(t, db, observe.Limits{})
	var body struct {
		Jobs struct{ Waits map[jobwait.Wait]int }
	}
	require.NoError(t, json.Unmarshal(response.Body.Bytes(), &body))
	return body.Jobs.Waits
}
