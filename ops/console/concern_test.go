package console_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const missingWorkerAdvice = "Check that a worker"

// A night is a store with one job kind, mail. The payload of a job is its error.
type night struct {
	*countersigntest.Database[*memory.Store]
	t      *testing.T
	db     *memory.Store
	mail   *occurrence.Job[string]
	worker *occurrence.Worker
	ann    client
}

func newNight(t *testing.T, o occurrence.JobOptions) night {
	n := night{Database: countersigntest.Memory(t), t: t, mail: occurrence.Define[string]("mail", o)}
	n.db = n.Open()
	n.ann = newClient(t, n.db, "ann")
	n.worker = occurrence.NewWorker(n.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	n.mail.Handle(n.worker, func(_ context.Context, failure string, job occurrence.Claimed) error {
		if failure == "" {
			return nil
		}
		return errors.New(strings.ReplaceAll(failure, "ID", job.IdempotencyID))
	})
	return n
}

func (n night) record(prefix string, jobs int, failure string, o occurrence.RecordOptions) {
	for i := range jobs {
		o.ID = fmt.Sprint(prefix, "-", i)
		_, err := n.mail.Record(n.t.Context(), n.db, failure, &o)
		require.NoError(n.t, err)
	}
}

func (n night) work() {
	_, err := n.worker.RunDue(n.t.Context())
	require.NoError(n.t, err)
}

// claim leaves jobs running for ten minutes.
func (n night) claim(jobs, concurrency int) {
	claimed, err := n.db.ClaimOccurrences(n.t.Context(), occurrence.ClaimOccurrences{
		Scope: countersign.DefaultScope(), Triggers: []string{"mail"}, Worker: "w", Max: jobs, Lease: occurrence.MaxLease,
		Definitions: map[string]occurrence.Definition{"mail": {LiveLeases: concurrency}},
	})
	require.NoError(n.t, err)
	require.Len(n.t, claimed, jobs)
}

func (n night) count(state occurrence.State) int {
	page, err := ops.List(n.t.Context(), n.db, ops.Filter{State: state, Limit: 10_000})
	require.NoError(n.t, err)
	return len(page.Items)
}

// cardsOf returns the text of an overview without its tables.
func cardsOf(p page) string {
	cards, _, _ := strings.Cut(p.text(), "Longest wait")
	return cards
}

func inAnHour(int) time.Duration { return time.Hour }

func TestOverviewShowsTheFirstFailureAtOnce(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{Backoff: inAnHour})
	n.record("later", 2, "", occurrence.RecordOptions{Delay: 24 * time.Hour})
	n.record("order", 12, "ID has no VAT number", occurrence.RecordOptions{})
	n.work()

	overview := n.ann.get("")
	requireInOrder(t, cardsOf(overview), "1 problem needs attention", "12 jobs are failing", "has no VAT number")
	assert.NotContains(t, overview.text(), "Work moves")
	assert.Contains(t, overview.click("2 scheduled").text(), "mail later-1")
	assert.NotContains(t, overview.click("12 retrying").text(), "mail later-1")

	n.Advance(30 * time.Minute)
	assert.NotContains(t, n.ann.get("").text(), missingWorkerAdvice, "they are late because they fail")
	n.ann.get("").click("Run these 12 now").submit("reason", "repaired")
	assert.Equal(t, 2, n.count("scheduled"))

	n.Advance(11 * time.Minute)
	requireInOrder(t, cardsOf(n.ann.get("")), "12 jobs are failing", "Work has waited for 11 min", missingWorkerAdvice)
}

func TestCardRetriesTheLargestErrorGroupInTwoClicks(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{Attempts: 1})
	for _, rare := range []string{"blocked", "negative", "unknown"} {
		n.record("old-"+rare, 1, "the customer is "+rare, occurrence.RecordOptions{})
	}
	n.work()
	n.Advance(time.Second)
	n.record("order", 60, "ID has no VAT number", occurrence.RecordOptions{})
	n.work()

	overview := n.ann.get("")
	requireInOrder(t, cardsOf(overview), "63 jobs are quarantined 60 order-", "has no VAT number Retry these 60", "Not shown: 1 rarer error")
	assert.NotContains(t, overview.click("60").text(), "the customer is")

	blind := n.ann.as("blind").get("")
	for _, secret := range []string{"VAT", "customer", "error=", "these 60"} {
		assert.NotContains(t, blind.main(), secret)
	}
	assert.Contains(t, blind.text(), "Retry all")
	assert.NotContains(t, n.ann.as("reader").get("").main(), "page=bulk")

	overview.click("Retry these 60").submit("reason", "rolled back")
	assert.Equal(t, 3, n.count(occurrence.Quarantined))
}

func TestCardSaysWhenGroupingHasStopped(t *testing.T) {
	tier.Slow(t)
	n := newNight(t, occurrence.JobOptions{Attempts: 1})
	n.record("order", 1_010, "no VAT number", occurrence.RecordOptions{})
	n.work()
	overview := n.ann.get("")
	assert.Contains(t, cardsOf(overview), "Grouping has stopped after 1,000 records")
	assert.Contains(t, overview.click("Retry these 1,000+").text(), "1,010")
}

func TestCardTellsAWorkingRateLimitFromAMissingWorker(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: time.Minute}})
	n.record("reader", 30, "", occurrence.RecordOptions{})
	for range 15 {
		n.Advance(61 * time.Second)
		n.work()
	}
	overview := newLimiter(t, n.db, "lee").get("")
	requireInOrder(t, cardsOf(overview), "15 jobs wait for the rate limit", "limit of 1 per minute", "needs about 15 min")
	assert.NotContains(t, overview.text(), missingWorkerAdvice)
	assert.Contains(t, overview.html, `class="verdict warning"`)
	assert.Contains(t, overview.click("Change limits").text(), "Limits of mail")
	assert.Contains(t, overview.click("Limits").text(), "Limits of mail")

	n.Advance(time.Hour)
	assert.Contains(t, cardsOf(n.ann.get("")), missingWorkerAdvice, "nobody uses the allowance")
}

func TestCardTellsFullConcurrencyFromBusyAndLostWorkers(t *testing.T) {
	for concurrency, advice := range map[int]string{2: "Its concurrency of 2 is used up", 5: "So the workers are busy"} {
		n := newNight(t, occurrence.JobOptions{})
		n.record("order", 9, "", occurrence.RecordOptions{})
		n.Advance(time.Hour)
		n.claim(2, concurrency)
		assert.Contains(t, cardsOf(n.ann.get("")), advice)

		n.Advance(time.Hour)
		overview := n.ann.get("")
		assert.Contains(t, cardsOf(overview), "Its worker has stopped in the middle of a job")
		assert.Contains(t, overview.click("See jobs without a worker").text(), "Worker lost")
	}
}

func TestCardNamesTheJobThatHoldsAnOrderKey(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{})
	n.record("slow", 1, "", occurrence.RecordOptions{OrderKey: "customer-7"})
	n.record("next", 3, "", occurrence.RecordOptions{OrderKey: "customer-7"})
	n.Advance(time.Hour)
	n.claim(1, 10)
	cards := cardsOf(n.ann.get(""))
	requireInOrder(t, cards, "neither more workers nor more concurrency", "3 jobs wait behind an order key mail slow-0 Running")
	assert.NotContains(t, cards, missingWorkerAdvice)
}

func TestCardHidesTheErrorOfTheJobThatHoldsAnOrderKey(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{Backoff: inAnHour})
	n.record("order", 3, "no VAT number", occurrence.RecordOptions{OrderKey: "customer-7"})
	n.work()
	assert.Contains(t, cardsOf(n.ann.get("")), "2 jobs wait behind an order key mail order-0 Retrying no VAT number")
	assert.NotContains(t, n.ann.as("blind").get("").html, "VAT")
}

func TestCardOfAPausedKindNamesWhoPausedIt(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{})
	n.record("order", 2, "", occurrence.RecordOptions{})
	n.ann.get("").click("Pause").submit("reason", "migration")
	n.Advance(time.Hour)
	cards := cardsOf(n.ann.get(""))
	assert.Contains(t, cards, "Paused, with 2 jobs waiting paused by ann: migration")
	assert.NotContains(t, cards, missingWorkerAdvice)
}

func TestOutboxCardHasTheTrueSizeTheErrorAndSendNow(t *testing.T) {
	n := newNight(t, occurrence.JobOptions{})
	require.NoError(t, n.db.InTx(t.Context(), func(ctx context.Context, tx *memory.Tx) (err error) {
		for i := range 300 {
			err = errors.Join(err, relay.Send(ctx, tx, relay.Message{Kind: "stock", Key: fmt.Sprint("warehouse-", i%3)}))
		}
		return err
	}))
	n.Advance(time.Hour)
	requireInOrder(t, cardsOf(n.ann.get("")), "300 messages in 3 keys", "Check that a relay")

	claim := func() []relay.Claimed {
		claimed, err := n.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r", Owners: 10})
		require.NoError(t, err)
		return claimed
	}
	for _, c := range claim() {
		_, err := n.db.SettleEffects(t.Context(), relay.SettleEffects{Lease: c.Lease, Failed: c.Publications[0].Effect.ID, Error: "connection refused"})
		require.NoError(t, err)
	}
	overview := n.ann.get("")
	requireInOrder(t, overview.text(), "Sending fails, with 300 messages in 3 keys waiting", "connection refused", "The next attempt is in", "Backlog 300")
	assert.NotContains(t, overview.text(), "Check that a relay")
	require.Empty(t, claim())
	overview.click("Send now").submit("reason", "the broker is back")
	assert.Len(t, claim(), 3)
}

func TestCardAdvisesOnlyARetryThatIsOffered(t *testing.T) {
	for failure, isAdvised := range map[string]bool{"no address": true, jobstep.StoppedWithSteps: false} {
		synctest.Test(t, func(t *testing.T) {
			n := newNight(t, occurrence.JobOptions{Attempts: 1})
			n.record("order", 2, failure, occurrence.RecordOptions{})
			n.work()
			overview := n.ann.get("").text()
			require.Contains(t, overview, "2 jobs are quarantined")
			assert.Equal(t, isAdvised, strings.Contains(overview, "and then retry"), failure)
		})
	}
}
