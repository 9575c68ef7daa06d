package differential

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/observe"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func TestReasonsAgreeOnNamedLimits(t *testing.T) {
	t.Parallel()
	const age = 2 * time.Minute
	inEachViewedStore(t, age, func(t *testing.T, c console, clock *movedClock) {
		incident.FillLimits(t, c.db)
		clock.advance(age)
		_, why := c.query(t, "SELECT DISTINCT why FROM "+c.tables+"unfinished_work WHERE wait_reason = 'rate_limited'")
		assert.ElementsMatch(t, [][]string{
			{"it waits for the limit provider"}, {"it waits for the limit endpoint for the key slow"}, {"it waits for the limit endpoint for the key busy"},
		}, why)
		_, keys := c.query(t, "SELECT count(*) FROM "+c.tables+"jobs WHERE limit_key = 'slow'")
		assert.Equal(t, [][]string{{"5"}}, keys)

		health := checkHealth(t, c.db, observe.Limits{Age: time.Minute})
		assert.Contains(t, health.Body.String(), "its job kind waits for a named limit")
		assert.Regexp(t, `waits for \d+ seconds, and the limit is 60[;"]`, health.Body.String(), "no limit explains the job of the key fine")
		assert.NotContains(t, health.Body.String(), "slow")

		for _, step := range []struct {
			change  ops.LimitsChange
			limited int
		}{
			{ops.LimitsChange{Subject: "limit/default/endpoint", Concurrency: 1}, 6},
			{ops.LimitsChange{Subject: "limit/default/endpoint/slow", Concurrency: 3}, 3},
			{ops.LimitsChange{Subject: "limit/default/endpoint/busy", Resume: true}, 2},
			{ops.LimitsChange{Subject: "limit/default/provider", RateLimit: occurrence.RateLimit{Count: 3, Period: 3 * time.Hour, Burst: 3}}, 0},
			{ops.LimitsChange{Subject: "limit/default/provider", Concurrency: 1}, 2},
		} {
			compareJobsInView(t, c)
			step.change.Operator = "ann"
			step.change.Reason = "a test"
			_, err := ops.ChangeLimits(t.Context(), c.db, step.change)
			require.NoError(t, err)
			assert.Equal(t, step.limited, reasonsInStatus(t, c.db)[jobwait.RateLimited], "%+v", step.change)
		}
		compareJobsInView(t, c)
	})
}

// The views have the clock of the database, so each case must hold however late they are read.
func TestListsAndViewsNameTheSameOfSeveralLimits(t *testing.T) {
	t.Parallel()
	perSecond := occurrence.RateLimit{Count: 1, Period: time.Second}
	perHour := occurrence.RateLimit{Count: 1, Period: time.Hour}
	type expectation struct {
		api         occurrence.LimitOptions
		throttles   string
		concurrency int               // of the kind
		want        map[string]string // the limit, by the key of the job
	}
	const api, slow = "api", "endpoint for the key slow"
	cases := map[string]expectation{
		"slow-rate":  {api: occurrence.LimitOptions{RateLimit: perHour}, concurrency: 9, want: map[string]string{"slow": api, "fine": api}},
		"both-full":  {api: occurrence.LimitOptions{Concurrency: 1}, concurrency: 9, want: map[string]string{"slow": slow, "fine": api}},
		"fast-rate":  {api: occurrence.LimitOptions{RateLimit: perSecond}, concurrency: 1, want: map[string]string{"slow": slow, "fine": ""}},
		"paused-key": {api: occurrence.LimitOptions{RateLimit: occurrence.RateLimit{Count: 2, Period: time.Hour}}, throttles: "endpoint", concurrency: 9, want: map[string]string{"slow": slow, "fine": api}},
	}
	const age = 1500 * time.Millisecond
	inEachViewedStore(t, age, func(t *testing.T, c console, clock *movedClock) {
		for name, e := range cases {
			scope := countersign.Application(name)
			record := func(id, key string) {
				_, err := occurrence.Define[int](name, occurrence.JobOptions{}).Record(t.Context(), c.db, 1, &occurrence.RecordOptions{Scope: scope, ID: id, LimitKey: key})
				require.NoError(t, err)
			}
			record("first", "slow")
			claimed, err := c.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
				Scope: scope, Worker: "w", Lease: occurrence.MaxLease, Definitions: map[string]occurrence.Definition{name: {LiveLeases: e.concurrency}},
				Limits: map[string][]occurrence.LimitDefinition{name: {
					{Name: api, LimitOptions: e.api}, {Name: "endpoint", LimitOptions: occurrence.LimitOptions{Concurrency: 1, PerKey: true}},
				}},
			})
			require.NoError(t, err)
			require.Len(t, claimed, 1)
			if e.throttles != "" {
				_, err := c.db.ReleaseOccurrence(t.Context(), occurrence.ReleaseOccurrence{Scope: scope, Lease: claimed[0].Lease, Throttles: e.throttles, Delay: time.Hour})
				require.NoError(t, err)
			}
			record("slow", "slow")
			record("fine", "fine")
		}
		clock.advance(age)
		for name, e := range cases {
			for key, want := range e.want {
				subject := countersign.NewSubject(countersign.JobSubject, occurrence.ID(countersign.Application(name), name, key))
				story, err := ops.Show(t.Context(), c.db, subject, ops.ShowOptions{})
				require.NoError(t, err)
				address, _ := inspect.ParseLimitSubject(story.Items[0].Limit)
				assert.Equal(t, want, strings.TrimSuffix(address.Name+" for the key "+address.Key, " for the key "), "%s %s", name, key)

				wantWhy := "it waits for the limit " + want
				if want == "" {
					wantWhy = "no worker has claimed it"
				}
				_, why := c.query(t, "SELECT why FROM "+c.tables+"unfinished_work WHERE name = '"+name+"/"+key+"'")
				assert.Equal(t, [][]string{{wantWhy}}, why, "%s %s", name, key)
			}
		}
	})
}

func TestNamedLimitsHoldAfterAnImport(t *testing.T) {
	t.Parallel()
	source := memory.New()
	defer source.Close()
	incident.FillLimits(t, source)
	_, err := ops.ChangeLimits(t.Context(), source, ops.LimitsChange{Subject: "limit/default/endpoint/slow", Concurrency: 3, Operator: "ann", Reason: "paid"})
	require.NoError(t, err)
	want, err := ops.ReadNamedLimits(t.Context(), source, "")
	require.NoError(t, err)
	var export bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), source.Store, &export))

	target := openEmpty(t, "memory")
	db := backendOf(t, target)
	require.NoError(t, storeadmin.Import(t.Context(), engineOf(target), bytes.NewReader(export.Bytes())))
	got, err := ops.ReadNamedLimits(t.Context(), db, "")
	require.NoError(t, err)
	assert.Equal(t, want, got)

	var keys []string
	for _, job := range incident.ClaimLimited(t, db) {
		keys = append(keys, job.LimitKey)
	}
	assert.ElementsMatch(t, []string{"fine", "slow"}, keys)
	_, err = ops.ChangeLimits(t.Context(), db, ops.LimitsChange{Subject: "limit/default/endpoint/busy", Resume: true, Operator: "ann", Reason: "over"})
	require.NoError(t, err)
	assert.Len(t, incident.ClaimLimited(t, db), 1)

	found, err := storeadmin.Verify(t.Context(), engineOf(target), nil)
	require.NoError(t, err)
	assert.Empty(t, found)
}
