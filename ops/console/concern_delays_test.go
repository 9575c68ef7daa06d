package console_test

import (
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var onePerMinute = occurrence.RateLimit{Count: 1, Period: time.Minute}

func inTenant(name string) occurrence.RecordOptions {
	return occurrence.RecordOptions{Scope: countersign.Namespace{EventStore: countersign.DefaultScope().EventStore, Name: name}.Scope()}
}

func (n night) workFor(minutes int) {
	for range minutes {
		n.Advance(61 * time.Second)
		n.work()
	}
}

func TestCardShowsAMissingWorkerBesideAnOlderFailure(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{Backoff: inAnHour})
	n.record("poison", 1, "no such user", occurrence.RecordOptions{})
	n.work()
	n.Advance(20 * time.Minute)
	n.record("order", 5, "", occurrence.RecordOptions{})
	assert.NotContains(t, cardsOf(n.ann.get("")), missingWorkerAdvice, "the others are not late yet")

	n.Advance(15 * time.Minute)
	requireInOrder(t, cardsOf(n.ann.get("")), "1 job is failing", "Work has waited for 15 min", missingWorkerAdvice)
}

func TestCardBlamesTheRateLimitForRetriesThatWaitForIt(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{Attempts: 25, Backoff: func(int) time.Duration { return time.Second }})
	n.record("order", 20, "HTTP 429", occurrence.RecordOptions{})
	n.work()
	_, err := ops.ChangeLimits(t.Context(), n.db, ops.LimitsChange{
		Subject: "trigger/default/default/mail", RateLimit: onePerMinute, Operator: "ann", Reason: "too many requests",
	})
	require.NoError(t, err)
	n.workFor(12)
	cards := cardsOf(n.ann.get(""))
	requireInOrder(t, cards, "failing", "19 jobs wait for the rate limit")
	assert.NotContains(t, cards, missingWorkerAdvice)
}

func TestCardBlamesTheWorkerIfTheFirstJobOfAnOrderKeyIsOverdue(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{Backoff: inAnHour})
	n.record("order", 3, "down", occurrence.RecordOptions{OrderKey: "customer-7"})
	n.work()
	n.Advance(30 * time.Minute)
	assert.NotContains(t, cardsOf(n.ann.get("")), missingWorkerAdvice)
	n.Advance(time.Hour)
	assert.Contains(t, cardsOf(n.ann.get("")), missingWorkerAdvice)
}

func TestCardOfAKindThatIsPausedInAllTenantsBlamesNoWorker(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{})
	n.record("order", 2, "down", occurrence.RecordOptions{})
	n.record("order", 2, "", inTenant("acme"))
	n.work()
	n.ann.get("").click("Pause").submit("reason", "migration")
	n.Advance(time.Hour)
	cards := cardsOf(n.ann.get(""))
	requireInOrder(t, cards, "no next attempt while the job kind is paused", "Paused in 2 tenants")
	assert.NotContains(t, cards, missingWorkerAdvice)
}

func TestCardOfSeveralTenantsHasTheWholeReasonOfAPause(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{})
	n.record("order", 2, "", occurrence.RecordOptions{})
	n.record("order", 2, "", inTenant("acme"))
	n.ann.get("").click("Pause").submit("reason", "migration; 3 days at most")
	n.Advance(time.Hour)
	assert.Contains(t, cardsOf(n.ann.get("")), "paused by ann: migration; 3 days at most")
}

func TestCardHasOneFindingForEachCauseAmongTenants(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{RateLimit: onePerMinute})
	n.record("order", 30, "", occurrence.RecordOptions{})
	for _, tenant := range []string{"acme", "globex"} {
		n.Advance(time.Second)
		n.record("order", 2, "", inTenant(tenant))
	}
	n.workFor(15)
	cards := cardsOf(n.ann.get(""))
	requireInOrder(t, cards, "15 jobs wait for the rate limit", "tenant default", "tenant acme", "1 more tenant", missingWorkerAdvice)
	assert.Equal(t, 1, strings.Count(cards, missingWorkerAdvice))
}
