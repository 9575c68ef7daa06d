package differential

import (
	"cmp"
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign/internal/operating/backlog"
	"github.com/countersign/countersign/internal/testing/neglect"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A movedClock stands still until it is moved.
type movedClock struct{ now time.Time }

func (c *movedClock) Now() time.Time          { return c.now }
func (c *movedClock) advance(d time.Duration) { c.now = c.now.Add(d) }

// The overview, status, the monitor, health and the views find the same work, with the same ages.
func TestSignalsAgree(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"sqlite", "postgres"} {
		t.Run(name, func(t *testing.T) {
			// The views read the real clock, so the story ends now. Their times have milliseconds.
			clock := &movedClock{time.Now().Add(-neglect.Duration).Truncate(time.Second)}
			c := openConsole(t, name, clock)
			want, err := neglect.Fill(t.Context(), c.db, clock.Now(), clock.advance)
			require.NoError(t, err)
			overview, err := ops.ReadOverview(t.Context(), c.db)
			require.NoError(t, err)
			require.Equal(t, neglect.Lines(want), neglect.Lines(overview.Places))
			compareView(t, c, want)
			compareTotalsInView(t, c, want)
			compareStatus(t, c.db, want)
			compareHealth(t, c.db, overview)
		})
	}
}

// Above this estimate, Postgres compiles a query, which takes seconds for one as long as the view.
func TestViewIsTooCheapToBeCompiled(t *testing.T) {
	t.Parallel()
	const jitAboveCost = 100_000
	c := newPostgresConsole(t)
	_, plan := c.query(t, "EXPLAIN SELECT * FROM "+c.tables+"unfinished_work")
	_, total, _ := strings.Cut(plan[0][0], "..")
	cost, err := strconv.ParseFloat(strings.Fields(total)[0], 64)
	require.NoError(t, err)
	assert.Less(t, cost, jitAboveCost/4.0)
}

// viewKinds are the places of the kinds of rows in unfinished_work.
var viewKinds = map[string]string{
	"job": ops.TriggerPlace, "schedule": ops.SchedulePlace, "effect": ops.RelayPlace, "observer": ops.ObserverPlace, "partition": ops.ObserverPlace, "delivery": ops.GatePlace,
}

func compareView(t *testing.T, c console, places []ops.Place) {
	t.Helper()
	want := map[string]string{}
	for _, p := range places {
		if p.Kind == ops.ProjectionPlace {
			p.Kind = ops.ObserverPlace
			p.Name = backlog.ProjectionPrefix + p.Name
		}
		if p.Waiting+p.Later+p.Running+p.Stuck+p.Failed > 0 || !p.Since.IsZero() {
			want[p.Kind+" "+p.Name] = shown(p.Since)
		}
	}
	got := map[string]string{}
	for _, row := range c.rows(t, "SELECT kind, place, min(waiting_since) AS since FROM "+c.tables+"unfinished_work GROUP BY kind, place") {
		got[viewKinds[row["kind"]]+" "+row["place"]] = row["since"]
	}
	assert.Equal(t, want, got)

	why := map[string]string{}
	for _, row := range c.view(t, "unfinished_work", "name") {
		why[row["name"]] = row["why"]
	}
	assert.Subset(t, why, map[string]string{
		"overdue/e":          "no relay has claimed it",
		"sleeping/behind it": "it waits for an earlier job with its order key",
		"limited/1":          "no worker has claimed it, and its trigger has a rate limit",
		"held/1":             "it is held until the cause in its last error is gone",
		"abandoned:1":        "nobody knows whether it had its effect",
		"refusing:1":         "it was refused",
		"projection/second":  "no runner holds it",
		"forgotten":          "no worker has recorded its tick",
	})
}

func compareStatus(t *testing.T, db store.Backend, places []ops.Place) {
	t.Helper()
	type line struct {
		waiting, running, stuck int
		since                   string
	}
	var want, got []line
	var gates line
	for _, p := range places {
		l := line{p.Waiting, p.Running, p.Stuck, shown(p.Since)}
		if p.Kind == ops.TriggerPlace {
			l.waiting += p.Later + p.Held
		}
		switch {
		case p.Kind == ops.GatePlace:
			oldest := min(cmp.Or(l.since, gates.since), cmp.Or(gates.since, l.since))
			gates = line{gates.waiting + l.waiting, gates.running + l.running, gates.stuck + l.stuck, oldest}
		case l != line{} || p.Note != "":
			want = append(want, l)
		}
	}
	status, err := ops.Status(t.Context(), db)
	require.NoError(t, err)
	for _, b := range status {
		got = append(got, line{b.Waiting, b.Running, b.Stuck, shown(b.Since)})
	}
	assert.ElementsMatch(t, append(want, gates), got)
}

func compareHealth(t *testing.T, db store.Backend, overview ops.Overview) {
	t.Helper()
	monitor := observe.New(db, observe.Options{Interval: time.Hour})
	var status observe.Status
	require.Eventually(t, func() bool {
		var err error
		status, err = monitor.Status(t.Context())
		return err == nil
	}, time.Minute, time.Millisecond)
	for i := range overview.Places {
		overview.Places[i].NoListedProcess = false // the monitor does not read the processes
	}
	assert.Subset(t, overview.Places, status.Overview.Places)
	assert.Equal(t, overview.NeedsAttention(0), status.Overview.NeedsAttention(0))

	earliest := status.Now()
	response := httptest.NewRecorder()
	monitor.Handler(observe.Limits{Age: 10 * time.Minute}).ServeHTTP(response, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil))
	latest := status.Now()
	assert.Equal(t, http.StatusServiceUnavailable, response.Code)
	var body map[string]any
	require.NoError(t, json.Unmarshal(response.Body.Bytes(), &body))
	assert.Len(t, body["problems"], 5)
	for part, kinds := range map[string]string{"jobs": "trigger", "schedules": "schedule", "effects": "relay", "observers": "observer projection", "messages": "gate"} {
		var oldest ops.Place
		for _, p := range overview.Places {
			if strings.Contains(kinds, p.Kind) && p.Age(latest) > oldest.Age(latest) {
				oldest = p
			}
		}
		seconds := body[part].(map[string]any)["oldest_seconds"]
		assert.GreaterOrEqual(t, seconds, oldest.Age(earliest).Seconds(), part)
		assert.LessOrEqual(t, seconds, oldest.Age(latest).Seconds(), part)
	}
}
