package engine_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// observe returns the jobs of one snapshot of the first tenant, each as trigger/id.
func (s *jobShop) observe(limit int) (names []string) {
	for snapshot, err := range s.ObserveOccurrences(s.Context(), occurrence.ObserveOccurrences{Scope: tenant(1), Limit: limit}) {
		require.NoError(s, err)
		for _, o := range snapshot.Occurrences {
			names = append(names, o.Trigger+"/"+o.IdempotencyID)
		}
		break
	}
	return names
}

func TestSnapshotReadsNoBacklog(t *testing.T) {
	cost := func(backlog int) (rows int) {
		synctest.Test(t, func(t *testing.T) {
			s := newJobShop(t)
			s.register("full", "keyed", "limited")
			s.configure(occurrence.ConfigureTrigger{Scope: tenant(1), Trigger: "a", Pause: true})
			s.configure(occurrence.ConfigureTrigger{Scope: tenant(1), Trigger: "keyed", LiveLeases: 10})
			s.configure(occurrence.ConfigureTrigger{Scope: tenant(1), Trigger: "limited", LiveLeases: 10, RateLimit: occurrence.RateLimit{Count: 1, Period: time.Hour}})
			for _, pattern := range []occurrence.Record{{Trigger: "a"}, {Trigger: "full"}, {Trigger: "keyed", OrderKey: "key"}, {Trigger: "limited"}} {
				s.record(tenant(1), jobs(backlog, pattern))
			}
			require.Len(t, s.claim(tenant(1), 10), 3)
			s.record(tenant(1), jobs(backlog, occurrence.Record{Trigger: "b"}))
			s.meter.rows = 0
			assert.Equal(t, []string{"b/0"}, s.observe(1))
			rows = s.meter.rows
		})
		return rows
	}
	assert.Equal(t, cost(20), cost(1000))
}

// Delayed jobs are not blocked when they are recorded, so a peek must read them.
func TestSnapshotBehindAnUnblockedBacklog(t *testing.T) {
	tier.Slow(t)
	for _, c := range []struct {
		backlog int
		shown   string
	}{{3_000, "a/free0"}, {33_000, "a/0"}} {
		synctest.Test(t, func(t *testing.T) {
			s := newJobShop(t)
			s.configure(occurrence.ConfigureTrigger{Scope: tenant(1), Trigger: "a", LiveLeases: 10})
			s.record(tenant(1), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: "running", OrderKey: "key"}))
			require.Len(t, s.claim(tenant(1), 1), 1)
			s.record(tenant(1), jobs(c.backlog, occurrence.Record{Trigger: "a", OrderKey: "key", Delay: time.Second}))
			s.record(tenant(1), jobs(1, occurrence.Record{Trigger: "a", IdempotencyID: "free", Delay: 2 * time.Second}))
			time.Sleep(3 * time.Second)
			assert.Equal(t, []string{c.shown}, s.observe(1), "a job that is due")
		})
	}
}

func TestSnapshotKnowsTheLimitsOfCompensations(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newJobShop(t)
		giveUp := occurrence.GiveUpTrigger("a")
		claim := occurrence.ClaimOccurrences{Scope: tenant(1), Worker: "w", Triggers: []string{"a"}, Max: 1}
		claim.Definitions = map[string]occurrence.Definition{"a": {LiveLeases: 1, AttemptLimit: 1, GivesUp: true}}
		s.record(tenant(1), jobs(2, occurrence.Record{Trigger: "a"}))
		failed, err := s.ClaimOccurrences(t.Context(), claim)
		require.NoError(t, err)
		_, err = s.FailOccurrence(t.Context(), occurrence.FailOccurrence{Scope: tenant(1), Lease: failed[0].Lease, Error: "failed"})
		require.NoError(t, err)
		assert.Equal(t, []string{giveUp + "/0"}, s.observe(1))

		running, err := s.ClaimOccurrences(t.Context(), claim)
		require.NoError(t, err)
		require.Len(t, running, 1)
		s.record(tenant(1), jobs(1, occurrence.Record{Trigger: "b"}))
		assert.Equal(t, []string{"b/0"}, s.observe(1), "the compensation has no room")
	})
}
