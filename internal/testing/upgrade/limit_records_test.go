//go:build unix

package upgrade

import (
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/testing/harness/processes"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/trigger"
	"github.com/stretchr/testify/require"
)

// namedLimits leaves a limit per key with a running job, a paused key, a job that waits, and values of the program and of an operator.
func (f *filling) namedLimits() {
	const eventStore = "with limits"
	queue := countersign.Application(eventStore)
	webhook := trigger.Trigger{ID: "webhook", Schema: []byte("true")}
	_, err := f.db.RegisterTriggers(f.ctx, trigger.RegisterTriggers{EventStore: eventStore, Triggers: []trigger.Trigger{webhook}})
	require.NoError(f, err)
	var jobs []occurrence.Record
	for _, id := range []string{"a1", "a2", "b1"} {
		jobs = append(jobs, occurrence.Record{Trigger: webhook.ID, IdempotencyID: id, LimitKey: id[:1], Payload: []byte("1")})
	}
	_, err = f.db.RecordOccurrences(f.ctx, occurrence.RecordOccurrences{Scope: queue, Records: jobs})
	require.NoError(f, err)
	daily := occurrence.Schedule{ID: "daily", Trigger: webhook.ID, Cron: "@daily", LimitKey: "a"}
	require.NoError(f, f.db.SetSchedule(f.ctx, occurrence.SetSchedule{Scope: queue, Schedule: daily}))

	options := occurrence.LimitOptions{Concurrency: 1, RateLimit: occurrence.RateLimit{Count: 10, Period: time.Minute, Burst: 2}, PerKey: true}
	claimed, err := f.db.ClaimOccurrences(f.ctx, occurrence.ClaimOccurrences{
		Scope: queue, Worker: "w", Max: len(jobs), Definitions: map[string]occurrence.Definition{webhook.ID: {}},
		Limits: map[string][]occurrence.LimitDefinition{webhook.ID: {{Name: "endpoint", LimitOptions: options}}},
	})
	require.NoError(f, err)
	require.Len(f, claimed, 2)
	for _, job := range claimed {
		if job.LimitKey == "b" {
			_, err = f.db.ReleaseOccurrence(f.ctx, occurrence.ReleaseOccurrence{Scope: queue, Lease: job.Lease, Throttles: "endpoint", Delay: time.Minute})
			require.NoError(f, err)
		}
	}

	paid := occurrence.ConfigureLimitKey{EventStore: eventStore, Key: "c", Concurrency: 5}
	require.NoError(f, occurrence.NewLimit("endpoint", options).Configure(f.ctx, f.db, paid))
	for _, subject := range []countersign.Subject{
		countersign.NewSubject("limit", eventStore, "endpoint"), countersign.NewSubject("limit", eventStore, "endpoint", "c"),
	} {
		_, err = ops.ChangeLimits(f.ctx, f.db, ops.LimitsChange{Subject: subject, Concurrency: 3, Operator: "ann", Reason: "they have a new server"})
		require.NoError(f, err)
	}

	tenant := countersign.Namespace{EventStore: eventStore, Name: "large"}.Scope()
	_, err = f.db.ConfigureTrigger(f.ctx, occurrence.ConfigureTrigger{Scope: tenant, Trigger: webhook.ID, LiveLeases: 7})
	require.NoError(f, err)
}

// finishLimitedJobs runs the jobs of namedLimits, whose lease and pause have ended.
func finishLimitedJobs(t *testing.T, db processes.Database) {
	queue := countersign.Application("with limits")
	var done []string
	for {
		claimed, err := db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: queue, Worker: "later"})
		require.NoError(t, err)
		if len(claimed) == 0 {
			break
		}
		job := claimed[0]
		_, err = db.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: queue, Lease: job.Lease})
		require.NoError(t, err)
		done = append(done, job.IdempotencyID+" of "+job.LimitKey)
	}
	require.ElementsMatch(t, []string{"a1 of a", "a2 of a", "b1 of b"}, done)
}
