package ops_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/internal/testing/harness/adapter"
	"github.com/countersign/countersign/internal/testing/harness/incident"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const (
	endpointLimit countersign.Subject = "limit/default/endpoint"
	providerLimit countersign.Subject = "limit/default/provider"
)

var webhookJob = occurrence.Define[string]("webhook", occurrence.JobOptions{})

func newLimitedShop(t *testing.T) *flowShop {
	s := newFlowShop(t, byInput)
	incident.FillLimits(t, s.db)
	return s
}

func readNamedLimit(t *testing.T, db store.Backend, subject countersign.Subject) ops.NamedLimit {
	t.Helper()
	all, err := ops.ReadNamedLimits(t.Context(), db, subject)
	require.NoError(t, err)
	require.Len(t, all, 1)
	return all[0]
}

func (s *flowShop) changeNamed(c ops.LimitsChange) (ops.ChangedLimits, error) {
	c.Operator = "ann"
	c.Reason = "asked"
	return ops.ChangeLimits(s.t.Context(), s.db, c)
}

// claimedKeys returns the limit keys of the jobs that can begin.
func (s *flowShop) claimedKeys() (keys []string) {
	for _, job := range incident.ClaimLimited(s.t, s.db) {
		keys = append(keys, job.LimitKey)
	}
	return keys
}

func TestNamedLimitsShowTheirUse(t *testing.T) {
	s := newLimitedShop(t)
	all, err := ops.ReadNamedLimits(t.Context(), s.db, "")
	require.NoError(t, err)
	require.Len(t, all, 2)
	endpoint, provider := all[0], all[1]
	assert.Equal(t, []string{"webhook"}, endpoint.Kinds)
	assert.Equal(t, []int{2, 2, 1, 1}, []int{endpoint.Running, endpoint.ActiveKeys, endpoint.FullKeys, endpoint.PausedKeys})
	require.Len(t, endpoint.Keys, 2)
	assert.Equal(t, endpointLimit+"/slow", endpoint.Keys[0].Subject)
	assert.True(t, endpoint.Keys[0].IsFull)
	assert.WithinDuration(t, s.Now().Add(time.Hour), endpoint.Keys[1].PausedUntil, time.Second)
	assert.True(t, provider.IsFull)
	assert.Equal(t, 1, provider.Running)

	unused := readNamedLimit(t, s.db, endpointLimit+"/a%2Fb").Keys[0]
	assert.Equal(t, "a/b", unused.Key)
	assert.Equal(t, 2, unused.Concurrency)

	s.Advance(2 * time.Hour)
	assert.Empty(t, readNamedLimit(t, s.db, endpointLimit).Keys, "the leases and the pause have ended")
}

func TestWaitingJobsNameTheirLimit(t *testing.T) {
	s := newLimitedShop(t)
	ordered := s.add(webhookJob, "first", occurrence.RecordOptions{LimitKey: "slow", OrderKey: "k"})
	s.add(webhookJob, "second", occurrence.RecordOptions{LimitKey: "slow", OrderKey: "k"})
	s.add(webhookJob, "tomorrow", occurrence.RecordOptions{LimitKey: "busy", Delay: 24 * time.Hour})
	s.reasons()
	got := map[string]int{}
	for _, i := range listAll(t, s.db, ops.Filter{State: occurrence.Waiting}) {
		got[fmt.Sprint(i.Wait, " ", i.Limit, " ", !i.LimitedUntil.IsZero())]++
	}
	assert.Equal(t, map[string]int{
		"rate_limited limit/default/provider true":       2,
		"rate_limited limit/default/endpoint/slow false": 4,
		"rate_limited limit/default/endpoint/busy true":  1,
		"scheduled limit/default/endpoint/busy true":     1,
		"scheduled  false":        1,
		"behind_order_key  false": 1,
		"due  false":              1,
	}, got)

	story, err := ops.Show(t.Context(), s.db, ordered, ops.ShowOptions{})
	require.NoError(t, err)
	assert.Contains(t, story.Verdict.Text, `waits for the limit "endpoint" for the key "slow"`)

	status, err := ops.Status(t.Context(), s.db)
	require.NoError(t, err)
	assert.Equal(t, `2 jobs wait for the limit "provider", as planned`, status[0].Note)
	assert.Equal(t, "endpoint", status[1].Limit)
	assert.Equal(t, 5, status[1].Limited)

	_, err = s.db.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Trigger: "webhook", Pause: true, Operator: "ann", Reason: "r"})
	require.NoError(t, err)
	assert.Empty(t, s.item(ordered).Limit, "the pause of its kind comes first")
}

func TestOverridesOfNamedLimitsBindWorkers(t *testing.T) {
	s := newLimitedShop(t)
	require.Equal(t, []string{"fine"}, s.claimedKeys())
	seen := readNamedLimit(t, s.db, endpointLimit).Seen

	_, err := s.changeNamed(ops.LimitsChange{Subject: endpointLimit, Concurrency: 3, DryRun: true})
	require.NoError(t, err)
	require.Empty(t, s.claimedKeys())
	changed, err := s.changeNamed(ops.LimitsChange{Subject: endpointLimit, Concurrency: 3, Seen: seen})
	require.NoError(t, err)
	assert.Equal(t, readNamedLimit(t, s.db, endpointLimit).KindLimits, changed.KindLimits)
	assert.Equal(t, ops.FromOverride, changed.ConcurrencyFrom)
	assert.Equal(t, []string{"slow"}, s.claimedKeys(), "although the claim brings the code's value")

	_, err = s.changeNamed(ops.LimitsChange{Subject: endpointLimit, Reset: true, Seen: seen})
	require.ErrorAs(t, err, new(*ops.ChangedError))

	require.NoError(t, s.db.ConfigureLimitKey(t.Context(), occurrence.ConfigureLimitKey{Limit: "endpoint", Key: "slow", Concurrency: 1}))
	for range 2 {
		_, err = s.changeNamed(ops.LimitsChange{Subject: endpointLimit + "/slow", Concurrency: 4})
		require.NoError(t, err)
	}
	assert.Equal(t, []string{"slow"}, s.claimedKeys())
	changed, err = s.changeNamed(ops.LimitsChange{Subject: endpointLimit + "/slow", Reset: true})
	require.NoError(t, err)
	assert.Equal(t, ops.FromConfigure, changed.ConcurrencyFrom)

	_, err = s.changeNamed(ops.LimitsChange{Subject: endpointLimit + "/busy", Resume: true})
	require.NoError(t, err)
	assert.Equal(t, []string{"busy"}, s.claimedKeys())
	_, err = s.changeNamed(ops.LimitsChange{Subject: providerLimit, NoRateLimit: true})
	require.NoError(t, err)
	assert.Len(t, s.claimedKeys(), 2)

	log, err := s.db.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)
	var acts []string
	for _, a := range log.Acts {
		reason, _, _ := strings.Cut(a.Reason, " until")
		acts = append(acts, fmt.Sprint(a.Action, " ", a.Subject, " ", reason))
	}
	assert.ElementsMatch(t, []string{
		"configure limit/default/endpoint asked (concurrency from 2 to 3)",
		"configure limit/default/endpoint/slow asked (concurrency from 1 to 4)",
		"configure limit/default/endpoint/slow asked (concurrency from 4 to 1; rate limit from none to none)",
		"resume limit/default/endpoint/busy asked (it was paused",
		"configure limit/default/provider asked (rate limit from 1 per hour to none)",
	}, acts)
}

func TestChangesOfNamedLimitsAreChecked(t *testing.T) {
	s := newLimitedShop(t)
	for name, c := range map[string]ops.LimitsChange{
		"too many places":        {Subject: endpointLimit, Concurrency: 10_001},
		"no period":              {Subject: endpointLimit, RateLimit: occurrence.RateLimit{Count: 1}},
		"nothing":                {Subject: endpointLimit},
		"a key of a whole limit": {Subject: providerLimit + "/a", Concurrency: 1},
		"resume without a key":   {Subject: endpointLimit, Resume: true},
		"resume with values":     {Subject: providerLimit, Resume: true, Concurrency: 1},
		"resume of a kind":       {Subject: "trigger/default/default/mail", Resume: true},
		"a key with NUL":         {Subject: endpointLimit + "/%00", Concurrency: 1},
	} {
		_, err := s.changeNamed(c)
		assert.ErrorIs(t, err, countersign.ErrMalformed, name)
	}
	_, err := s.changeNamed(ops.LimitsChange{Subject: "limit/default/other", Concurrency: 1})
	require.ErrorAs(t, err, new(*ops.UnknownSubjectError))
	_, err = ops.ReadNamedLimits(t.Context(), s.db, "endpoint")
	require.ErrorIs(t, err, countersign.ErrMalformed)
}

func TestLimitCanBeChangedBeforeTheFirstJobOfItsEventStore(t *testing.T) {
	s := newFlowShop(t, byInput)
	_, err := s.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{
		Scope: namespaceNamed("eu").Scope(), Worker: "w", Triggers: []string{"mail", "webhook"}, Limits: incident.NamedLimits,
	})
	require.NoError(t, err)
	_, err = s.changeNamed(ops.LimitsChange{Subject: "limit/shop/endpoint", Concurrency: 7})
	require.NoError(t, err)
	assert.Equal(t, 7, readNamedLimit(t, s.db, "limit/shop/endpoint").Concurrency)
}

func TestConsoleOfOneTenantHasNoNamedLimits(t *testing.T) {
	s := newLimitedShop(t)
	s.add(webhookJob, "own", occurrence.RecordOptions{Scope: countersign.Namespace{EventStore: "default", Name: "eu"}.Scope()})
	for _, subject := range []countersign.Subject{endpointLimit, endpointLimit + "/eu", endpointLimit + "/slow"} {
		_, err := ops.ReadNamedLimits(t.Context(), consoleOf(s.db, "eu"), subject)
		require.ErrorAs(t, err, new(*ops.UnknownSubjectError))
		change := ops.LimitsChange{Subject: subject, Concurrency: 1, Operator: "eve", Reason: "slow"}
		_, err = ops.ChangeLimits(t.Context(), consoleOf(s.db, "eu"), change)
		require.ErrorAs(t, err, new(*ops.UnknownSubjectError))
	}
}

func TestFullAndPausedKeysAreFoundAmongMany(t *testing.T) {
	keys := 2_100
	if tier.IsThorough() {
		keys = 20_000
	}
	s := newLimitedShop(t)
	for n := range keys {
		require.NoError(t, s.db.ConfigureLimitKey(t.Context(), occurrence.ConfigureLimitKey{Limit: "endpoint", Key: fmt.Sprint("a", n), Concurrency: 5}))
	}
	endpoint := readNamedLimit(t, s.db, endpointLimit)
	assert.True(t, endpoint.AtLeast)
	require.Len(t, endpoint.Keys, 20)
	assert.Equal(t, []string{"slow", "busy", "a0"}, []string{endpoint.Keys[0].Key, endpoint.Keys[1].Key, endpoint.Keys[2].Key})
}

// The order of the keys is random, so the oldest job is mostly not among the first ones.
func TestOldestJobIsFoundAmongLimitKeys(t *testing.T) {
	tier.Slow(t)
	for name, c := range map[string]struct {
		keyOfOldest string
		keys, jobs  int
	}{
		"it has a key":                {"old", 1_500, 1_500},
		"it has none":                 {"", 1_500, 1_500},
		"one key has more than 10000": {"old", 1, occurrence.MaxCount + 1},
	} {
		t.Run(name, func(t *testing.T) {
			s := newFlowShop(t, byInput)
			oldest := s.add(webhookJob, "oldest", occurrence.RecordOptions{LimitKey: c.keyOfOldest})
			s.Advance(time.Minute)
			for n := range c.jobs {
				s.add(webhookJob, fmt.Sprint(n), occurrence.RecordOptions{LimitKey: fmt.Sprint(n % c.keys), Priority: 1})
			}
			assert.Equal(t, oldest, s.detail("webhook").Oldest)
		})
	}
}

func TestPagesHaveEachJobWithALimitKeyOnce(t *testing.T) {
	s := newFlowShop(t, byInput)
	var want []string
	for n := range 30 {
		o := occurrence.RecordOptions{LimitKey: []string{"", "a", "b"}[n%3], OrderKey: []string{"", "k"}[n%2], Priority: []int{-occurrence.MaxPriority, 0, occurrence.MaxPriority}[n/10]}
		s.add(webhookJob, fmt.Sprint(n), o)
		want = append(want, fmt.Sprint(n))
	}
	require.NotEmpty(t, incident.ClaimLimited(t, s.db)) // this blocks jobs behind their order key
	var got []string
	for _, state := range []occurrence.State{occurrence.Waiting, occurrence.InProgress} {
		req := occurrence.ListOccurrences{Scope: countersign.DefaultScope(), State: state, Limit: 2}
		for hasMore := true; hasMore; hasMore = req.After != "" {
			page, err := s.db.ListOccurrences(t.Context(), req)
			require.NoError(t, err)
			for _, o := range page.Occurrences {
				got = append(got, o.IdempotencyID)
			}
			req.After = page.Next
		}
	}
	assert.ElementsMatch(t, want, got)
	s.reasons()
}

// claimWebhooks is a claim of a worker that has other limits than those of the incident.
func (s *flowShop) claimWebhooks(worker string, options occurrence.LimitOptions) []occurrence.Claimed {
	claimed, err := s.db.ClaimOccurrences(s.t.Context(), occurrence.ClaimOccurrences{
		Scope: countersign.DefaultScope(), Worker: worker, Max: 100, Definitions: map[string]occurrence.Definition{"webhook": {LiveLeases: 100}},
		Limits: map[string][]occurrence.LimitDefinition{"webhook": {{Name: "endpoint", LimitOptions: options}}},
	})
	require.NoError(s.t, err)
	return claimed
}

func TestRaisedRateCountsFromTheLastStartOfEachKey(t *testing.T) {
	onePer := func(period time.Duration) occurrence.LimitOptions {
		return occurrence.LimitOptions{PerKey: true, RateLimit: occurrence.RateLimit{Count: 1, Period: period}}
	}
	for _, old := range []time.Duration{time.Minute, time.Hour} {
		for _, isOverride := range []bool{true, false} {
			s := newFlowShop(t, byInput)
			s.add(webhookJob, "first", occurrence.RecordOptions{LimitKey: "a"})
			s.add(webhookJob, "second", occurrence.RecordOptions{LimitKey: "a"})
			require.Len(t, s.claimWebhooks("old", onePer(old)), 1)
			deployed := onePer(10 * time.Second)
			if isOverride {
				_, err := s.changeNamed(ops.LimitsChange{Subject: endpointLimit, RateLimit: deployed.RateLimit})
				require.NoError(t, err)
				deployed = onePer(old)
			}
			s.Advance(9 * time.Second)
			require.Empty(t, s.claimWebhooks("new", deployed), "%v, override: %v", old, isOverride)
			s.Advance(time.Second)
			require.Len(t, s.claimWebhooks("new", deployed), 1, "%v, override: %v", old, isOverride)
		}
	}
}

func TestValuesOfTheEmptyKeyDoNotHoldForAWholeLimit(t *testing.T) {
	s := newFlowShop(t, byInput)
	s.claimWebhooks("old", occurrence.LimitOptions{Concurrency: 2, PerKey: true})
	_, err := s.changeNamed(ops.LimitsChange{Subject: endpointLimit + "/", Concurrency: 9})
	require.NoError(t, err)
	for n := range 4 {
		s.add(webhookJob, fmt.Sprint(n), occurrence.RecordOptions{})
	}
	assert.Len(t, s.claimWebhooks("new", occurrence.LimitOptions{Concurrency: 3}), 3)
}

func TestOtherDueJobsHaveAnAgeOfTheirOwn(t *testing.T) {
	s := newLimitedShop(t)
	unlimitedSince := func() time.Time {
		status, err := ops.Status(t.Context(), s.db)
		require.NoError(t, err)
		return status[1].UnlimitedSince
	}
	assert.WithinDuration(t, s.Now(), unlimitedSince(), time.Millisecond)
	running := incident.ClaimLimited(t, s.db)
	assert.Zero(t, unlimitedSince())

	s.add(webhookJob, "next", occurrence.RecordOptions{LimitKey: "fine"})
	s.add(webhookJob, "last", occurrence.RecordOptions{LimitKey: "fine"})
	s.Advance(time.Minute)
	require.Equal(t, []string{"fine"}, s.claimedKeys())
	_, err := s.db.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Lease: running[0].Lease})
	require.NoError(t, err)
	assert.WithinDuration(t, s.Now(), unlimitedSince(), time.Millisecond, "its key was full until now")
}

func TestActsOfALimitIncludeThoseOfItsKeys(t *testing.T) {
	s := newLimitedShop(t)
	for _, subject := range []countersign.Subject{endpointLimit, endpointLimit + "/a", endpointLimit + "/b", providerLimit} {
		_, err := s.changeNamed(ops.LimitsChange{Subject: subject, Concurrency: 7})
		require.NoError(t, err)
	}
	for subject, want := range map[countersign.Subject]int{endpointLimit: 3, endpointLimit + "/a": 1, providerLimit: 1} {
		page, err := ops.ListActs(t.Context(), s.db, ops.ActFilter{Record: string(subject)})
		require.NoError(t, err)
		assert.Len(t, page.Acts, want, subject)
	}
}

func TestStoreThatHidesNamedLimitsSaysSo(t *testing.T) {
	db := adapter.Of(newLimitedShop(t).db)
	_, err := ops.ReadNamedLimits(t.Context(), db, "")
	require.ErrorAs(t, err, new(*store.UnsupportedError))
	_, err = ops.ChangeLimits(t.Context(), db, ops.LimitsChange{Subject: endpointLimit, Concurrency: 1, Operator: "ann", Reason: "r"})
	require.ErrorAs(t, err, new(*store.UnsupportedError))
}

func TestLimitExplainsTheAgeOfJobsThatItDoesNotCount(t *testing.T) {
	s := newFlowShop(t, byInput)
	one := occurrence.LimitOptions{Concurrency: 1}
	place := func() ops.Backlog {
		status, err := ops.Status(t.Context(), s.db)
		require.NoError(t, err)
		require.Zero(t, status[0].Limited)
		return status[0]
	}
	s.add(webhookJob, "first", occurrence.RecordOptions{})
	s.add(webhookJob, "second", occurrence.RecordOptions{})
	s.Advance(time.Hour)
	_, err := s.db.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Lease: s.claimWebhooks("w", one)[0].Lease})
	require.NoError(t, err)
	assert.Equal(t, "endpoint", place().Limit, "a worker is about to take the place")
	assert.WithinDuration(t, s.Now(), place().UnlimitedSince, time.Millisecond)
	s.Advance(time.Second)
	assert.Empty(t, place().Limit, "none has")

	require.Len(t, s.claimWebhooks("w", one), 1)
	_, err = s.changeNamed(ops.LimitsChange{Subject: endpointLimit, RateLimit: occurrence.RateLimit{Count: 1, Period: 24 * time.Hour}})
	require.NoError(t, err)
	s.Advance(time.Hour)
	require.Len(t, s.claimWebhooks("w", one), 1)
	s.Advance(time.Hour)
	assert.Equal(t, "endpoint", place().Limit, "the job has lost its worker, and no other one may take it")
	assert.Zero(t, place().UnlimitedSince)
}
