package main

import (
	"context"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store/sqlite"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// openInThePast opens a SQLite file with a clock that is behind. The caller closes it.
func openInThePast(t *testing.T, path string, age time.Duration) *sqlite.Store {
	t.Helper()
	db, err := sqlite.Open(t.Context(), path, &sqlite.Options{Clock: clockFunc(func() time.Time { return time.Now().Add(-age) })})
	require.NoError(t, err)
	return db
}

// inThePast makes calls to a server whose clock is behind.
func inThePast(t *testing.T, path string, age time.Duration, makeCalls func(past endpoint)) {
	t.Helper()
	db := openInThePast(t, path, age)
	defer db.Close()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	network := newPipeServer(ctx, t, db)
	makeCalls(network.endpoint(t, false))
	stop()
	require.NoError(t, <-network.stopped)
}

// neglectJobs leaves a job kind in each state that has a rule. The kind's name says which.
func neglectJobs(t *testing.T, path string) {
	inThePast(t, path, time.Hour, func(past endpoint) {
		record := func(kind string) {
			past.call(t, "RegisterTriggers", `{"triggers": [{"id": "`+kind+`", "schema": {"type": "object"}}]}`)
			past.call(t, "RecordOccurrence", `{"trigger": "`+kind+`", "idempotencyId": "1", "payload": {}}`)
		}
		for _, c := range []struct{ kind, failure string }{
			{"quarantined", `"never": true`}, {"failing", `"delay": "86400s"`}, {"held", `"hold": true`},
		} {
			record(c.kind)
			past.call(t, "FailOccurrence", `{"lease": "`+past.claim(t, "worker")+`", "error": "broken", `+c.failure+`}`)
		}
		record("waiting")
	})
	db := openInThePast(t, path, time.Hour)
	defer db.Close()
	incident.BlockOrderKey(t, db)
}

// neglectSchedules leaves a schedule that nobody has ticked for half an hour, and one whose payload was refused.
func neglectSchedules(t *testing.T, path string) {
	earlier := openInThePast(t, path, time.Hour)
	defer earlier.Close()
	incident.SetMailSchema(t, earlier.Store, "true")
	for id, payload := range map[string]string{"late": "1", "refused": "{}"} {
		schedule := occurrence.Schedule{ID: id, Trigger: "mail", Cron: "* * * * *", Payload: []byte(payload)}
		require.NoError(t, earlier.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: countersign.DefaultScope(), Schedule: schedule}))
	}
	incident.SetMailSchema(t, earlier.Store, `{"type": "integer"}`)
	later := openInThePast(t, path, 30*time.Minute)
	defer later.Close()
	_, err := later.TickSchedules(t.Context(), countersign.DefaultScope())
	require.NoError(t, err)
}

// neglectNewJobs leaves a refused row of new_jobs, and one that has waited for an hour.
func neglectNewJobs(t *testing.T, path string) {
	db := openInThePast(t, path, time.Hour)
	defer db.Close()
	incident.RefuseRows(t, db.Store, incident.Row{})
	incident.InsertRows(t, db.Store, 0, incident.Row{})
}

// A condition is a comparison in an alert rule.
type condition struct {
	metric string
	labels []string // by which the rule groups
	above  float64
}

// jobRules returns the conditions of the rules for jobs, schedules and new_jobs, by the names of their alerts.
func jobRules(t *testing.T) map[string][]condition {
	file, err := os.ReadFile(root + "observe/alerts.yml")
	require.NoError(t, err)
	comparison := regexp.MustCompile(`max by \(job,? ?([^)]*)\) \((countersign_(?:jobs|schedules|new_jobs)_\w+)\) > (\d+)`)
	rules := map[string][]condition{}
	for rule := range strings.SplitSeq(string(file), "- alert: ") {
		alert, _, _ := strings.Cut(rule, "\n")
		for _, match := range comparison.FindAllStringSubmatch(rule, -1) {
			above, err := strconv.ParseFloat(match[3], 64)
			require.NoError(t, err)
			labels := strings.Fields(strings.ReplaceAll(match[1], ",", " "))
			rules[alert] = append(rules[alert], condition{metric: match[2], labels: labels, above: above})
		}
	}
	return rules
}

// holdsFor reports whether the condition holds for the series that has a label, such as trigger="held".
func (c condition) holdsFor(metrics, label string) bool {
	for _, sample := range regexp.MustCompile(`(?m)^`+c.metric+`(\{.*\})? (\S+)$`).FindAllStringSubmatch(metrics, -1) {
		labels := sample[1]
		value, _ := strconv.ParseFloat(sample[2], 64) // 0 after an error
		lacksLabel := slices.ContainsFunc(c.labels, func(name string) bool { return !strings.Contains(labels, name+`="`) })
		if value > c.above && !lacksLabel && strings.Contains(labels, label) {
			return true
		}
	}
	return false
}

func TestMetricsMeetTheConditionsOfTheRulesForJobs(t *testing.T) {
	t.Parallel()
	culprits := map[string]string{
		"CountersignJobsFail":         `trigger="failing"`,
		"CountersignJobsWait":         `trigger="waiting"`,
		"CountersignJobsQuarantined":  `trigger="quarantined"`,
		"CountersignJobsHeld":         `trigger="held"`,
		"CountersignOrderKeysBlocked": `trigger="blocked"`,
		"CountersignScheduleLate":     `schedule="late"`,
		"CountersignScheduleFails":    `schedule="refused"`,
		"CountersignNewJobsNotTaken":  "",
		"CountersignNewJobsRefused":   "",
	}
	rules := jobRules(t)
	require.ElementsMatch(t, slices.Collect(maps.Keys(culprits)), slices.Collect(maps.Keys(rules)))
	scrape := func(path string) string {
		s, _ := spawn(t, "-admin", anyPort, "-new-jobs=false", "-create", path)
		defer s.stop()
		return s.admin(t).awaitPage(t, "/metrics", http.StatusOK, `(?m)^countersign_store_up\S* 1$`)
	}

	path := newPath(t, "shop.db")
	healthy := scrape(path)
	neglectJobs(t, path)
	neglectSchedules(t, path)
	neglectNewJobs(t, path)
	neglected := scrape(path)
	for alert, conditions := range rules {
		for _, c := range conditions {
			assert.False(t, c.holdsFor(healthy, ""), "%s of %s in\n%s", c.metric, alert, healthy)
			assert.True(t, c.holdsFor(neglected, culprits[alert]), "%s of %s in\n%s", c.metric, alert, neglected)
		}
	}
}
