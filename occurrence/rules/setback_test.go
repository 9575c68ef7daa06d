package rules_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/occurrence/rules"
)

func TestOutageIsNoPostponement(t *testing.T) {
	now := time.Date(2030, time.March, 1, 0, 0, 0, 0, time.UTC)
	var job rules.Item
	job.State = occurrence.InProgress
	job.Epoch = 1
	job.Attempt = 1
	job.LeaseUntil = now.Add(time.Minute)
	job.Postponed = occurrence.MaxPostponements
	req := occurrence.ReleaseOccurrence{Lease: occurrence.Lease{Epoch: 1}, Delay: time.Second}

	postponed, err := rules.DecideRelease(job, req, 1, now)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Quarantined, postponed.Item.State)

	req.Setback = jobwait.Setback{Wait: jobwait.Retrying, Error: "the database is away", IsOutage: true}
	waiting, err := rules.DecideRelease(job, req, 1, now)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Waiting, waiting.Item.State)
	assert.Zero(t, waiting.Item.Attempt)
	assert.Equal(t, job.Postponed, waiting.Item.Postponed)
	assert.Equal(t, "the database is away", waiting.Item.LastError)
}

func TestAdapterRetriesAnOrderedJobWithoutALimit(t *testing.T) {
	for name, c := range map[string]struct {
		orderKey, id    string
		limit, attempts int
	}{
		"ordered": {"account", "1", 0, 30}, "unordered": {"", "1", 0, 10}, "limited": {"account", "1", 10, 10},
		"tick": {"account", "schedule/a/1970-01-01T01:00:00Z", 0, 10},
	} {
		job := rules.Item{Occurrence: occurrence.Occurrence{
			Scope: countersign.DefaultScope(), Number: 1, Trigger: "a", IdempotencyID: c.id, OrderKey: c.orderKey, State: occurrence.Waiting,
		}}
		req := occurrence.ClaimOccurrences{Worker: "w", Definitions: map[string]occurrence.Definition{"a": {AttemptLimit: c.limit}}}
		for now := time.Unix(1, 0); job.State == occurrence.Waiting && job.Attempt < 30; now = now.Add(time.Hour) {
			plan, err := rules.DecideClaimFrom(rules.Backlog{Now: now, Jobs: []rules.Item{job}}, req)
			require.NoError(t, err)
			require.Len(t, plan.Claimed, 1, name)
			limit := plan.Triggers[job.TriggerKey()].Settings.AttemptLimit
			failed, err := rules.DecideFail(plan.Jobs[0], occurrence.FailOccurrence{Lease: plan.Claimed[0].Lease}, limit, now)
			require.NoError(t, err)
			job = failed.Item
		}
		assert.Equal(t, c.attempts, job.Attempt, name)
	}
}
