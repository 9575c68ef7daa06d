package ops_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/countersigntest"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/countersign/countersign/store/memory"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

const mailKind = countersign.Subject("trigger/default/default/mail")

func perHour(n int) occurrence.RateLimit {
	return occurrence.RateLimit{Count: n, Period: time.Hour, Burst: n}
}

// A mailer has a backlog of the job kind mail.
type mailer struct {
	*countersigntest.Database[*memory.Store]
	t  *testing.T
	db *memory.Store
}

func newMailer(t *testing.T) mailer {
	m := mailer{Database: countersigntest.Memory(t), t: t}
	m.db = m.Open()
	for n := range 100 {
		_, err := occurrence.Define[int]("mail", occurrence.JobOptions{}).Record(t.Context(), m.db, n, nil)
		require.NoError(t, err)
	}
	return m
}

// claim takes all that a new process with this code can take. It leaves them running, and returns how many they are.
func (m mailer) claim(code occurrence.Definition) int {
	m.t.Helper()
	claimed, err := m.Open().ClaimOccurrences(m.t.Context(), occurrence.ClaimOccurrences{
		Scope: countersign.DefaultScope(), Triggers: []string{"mail"}, Worker: "w", Max: 100, Definitions: map[string]occurrence.Definition{"mail": code},
	})
	require.NoError(m.t, err)
	return len(claimed)
}

func (m mailer) change(c ops.LimitsChange) (ops.ChangedLimits, error) {
	m.Advance(time.Millisecond)
	return ops.ChangeLimits(m.t.Context(), m.db, signedByAnn(c))
}

func (m mailer) mustChange(c ops.LimitsChange) ops.ChangedLimits {
	m.t.Helper()
	changed, err := m.change(c)
	require.NoError(m.t, err)
	return changed
}

func signedByAnn(c ops.LimitsChange) ops.LimitsChange {
	if c.Subject == "" {
		c.Subject = mailKind
	}
	if c.Operator == "" {
		c.Operator = "ann"
	}
	if c.Reason == "" {
		c.Reason = "the provider is slow"
	}
	return c
}

func mailLimits(t *testing.T, db store.Backend) ops.KindLimits {
	t.Helper()
	all, err := ops.ReadLimits(t.Context(), db, ops.Filter{Trigger: mailKind})
	require.NoError(t, err)
	require.Len(t, all, 1)
	return all[0]
}

func (m mailer) acts() []audit.Act {
	page, err := m.db.ListActs(m.t.Context(), audit.ListActs{})
	require.NoError(m.t, err)
	return page.Acts
}

func TestChangedConcurrencyHoldsForNewProcessesUntilItIsReset(t *testing.T) {
	m := newMailer(t)
	code := occurrence.Definition{LiveLeases: 5}
	assert.Equal(t, 5, m.claim(code))
	assert.Equal(t, ops.FromCode, mailLimits(t, m.db).ConcurrencyFrom)

	raised := m.mustChange(ops.LimitsChange{Concurrency: 8})
	assert.Equal(t, ops.Limits{Concurrency: 5}, raised.Before)
	assert.Equal(t, ops.FromOverride, raised.ConcurrencyFrom)
	assert.Equal(t, &ops.Limits{Concurrency: 5}, raised.Code)
	assert.Equal(t, 3, m.claim(code))

	m.mustChange(ops.LimitsChange{Concurrency: 2})
	m.Advance(time.Hour) // all leases end
	code.AttemptLimit = 20
	assert.Equal(t, 2, m.claim(code), "a deployment has changed another option")

	assert.Equal(t, ops.FromCode, m.mustChange(ops.LimitsChange{Reset: true}).ConcurrencyFrom)
	assert.Equal(t, 3, m.claim(code))
}

func (m mailer) configure(req occurrence.ConfigureTrigger) {
	m.t.Helper()
	req.Trigger = "mail"
	require.NoError(m.t, occurrence.Configure(m.t.Context(), m.db, req))
}

func TestOverrideHoldsWhileVersionsWithOtherOptionsClaimByTurns(t *testing.T) {
	m := newMailer(t)
	old := occurrence.Definition{}
	canary := occurrence.Definition{LiveLeases: 50, RateLimit: perHour(30)}
	m.claim(old)
	m.mustChange(ops.LimitsChange{Concurrency: 2})
	for _, code := range []occurrence.Definition{canary, old, canary} {
		m.Advance(time.Hour)
		assert.Equal(t, 2, m.claim(code))
		assert.Equal(t, code.RateLimit, mailLimits(t, m.db).RateLimit, "the other limit follows the code")
	}
	assert.Equal(t, ops.FromOverride, mailLimits(t, m.db).ConcurrencyFrom)

	assert.Equal(t, ops.Limits{Concurrency: 50, RateLimit: perHour(30)}, m.mustChange(ops.LimitsChange{Reset: true}).Limits)
	m.claim(occurrence.Definition{LiveLeases: 60})
	assert.Equal(t, ops.Limits{Concurrency: 60}, mailLimits(t, m.db).Limits)
}

func TestOverrideWithTheValuesOfTheCodeHoldsUntilItIsReset(t *testing.T) {
	m := newMailer(t)
	code := occurrence.Definition{LiveLeases: 5}
	next := occurrence.Definition{LiveLeases: 50, RateLimit: perHour(30)}
	m.claim(code)
	m.mustChange(ops.LimitsChange{Concurrency: 5, NoRateLimit: true})
	m.claim(next)
	assert.Equal(t, ops.Limits{Concurrency: 5}, mailLimits(t, m.db).Limits)

	m.claim(code)
	m.mustChange(ops.LimitsChange{Reset: true})
	m.claim(next)
	assert.Equal(t, ops.Limits{Concurrency: 50, RateLimit: perHour(30)}, mailLimits(t, m.db).Limits)
}

func TestConfigureAtARestartTakesEffectOnlyAfterTheReset(t *testing.T) {
	m := newMailer(t)
	m.configure(occurrence.ConfigureTrigger{LiveLeases: 20})
	m.mustChange(ops.LimitsChange{Concurrency: 2})
	m.configure(occurrence.ConfigureTrigger{LiveLeases: 30, RateLimit: perHour(9)})
	now := mailLimits(t, m.db)
	assert.Equal(t, ops.Limits{Concurrency: 2, RateLimit: perHour(9)}, now.Limits)
	assert.Equal(t, ops.FromOverride, now.ConcurrencyFrom)
	assert.Equal(t, ops.FromConfigure, now.RateLimitFrom)

	reset := m.mustChange(ops.LimitsChange{Reset: true})
	assert.Equal(t, ops.Limits{Concurrency: 30, RateLimit: perHour(9)}, reset.Limits)
	assert.Equal(t, ops.FromConfigure, reset.ConcurrencyFrom)
	assert.Contains(t, reset.LastChange.Reason, "concurrency from 2 to 30")
}

func TestConfigureInAnOperatorsNameReplacesOnlyTheOverrideThatItNames(t *testing.T) {
	m := newMailer(t)
	m.mustChange(ops.LimitsChange{Concurrency: 2, RateLimit: perHour(9)})
	m.configure(occurrence.ConfigureTrigger{Pause: true, Operator: "bob", Reason: "look"})
	m.configure(occurrence.ConfigureTrigger{Resume: true, LiveLeases: 7, Operator: "bob", Reason: "better"})
	now := mailLimits(t, m.db)
	assert.Equal(t, ops.Limits{Concurrency: 7, RateLimit: perHour(9)}, now.Limits)
	assert.Equal(t, ops.FromConfigure, now.ConcurrencyFrom)
	assert.Equal(t, ops.FromOverride, now.RateLimitFrom)
}

func TestOverrideSurvivesExportAndImport(t *testing.T) {
	m := newMailer(t)
	m.mustChange(ops.LimitsChange{Concurrency: 2})
	violations, err := storeadmin.Verify(t.Context(), m.db.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, violations, "before the first claim")
	m.claim(occurrence.Definition{LiveLeases: 20})
	var export bytes.Buffer
	require.NoError(t, storeadmin.Export(t.Context(), m.db.Store, &export))

	m.Database = countersigntest.Memory(t)
	m.db = m.Open()
	require.NoError(t, storeadmin.Import(t.Context(), m.db.Store, &export))
	m.Advance(time.Hour)
	assert.Equal(t, 2, m.claim(occurrence.Definition{LiveLeases: 50}))
	violations, err = storeadmin.Verify(t.Context(), m.db.Store, nil)
	require.NoError(t, err)
	assert.Empty(t, violations)
}

func TestResetBeforeTheFirstClaimLeavesNoTrace(t *testing.T) {
	m := newMailer(t)
	m.mustChange(ops.LimitsChange{Concurrency: 7, NoRateLimit: true})
	assert.Equal(t, ops.FromDefault, m.mustChange(ops.LimitsChange{Reset: true}).ConcurrencyFrom)
	m.claim(occurrence.Definition{LiveLeases: 50, RateLimit: perHour(2)})
	assert.Equal(t, ops.Limits{Concurrency: 50, RateLimit: perHour(2)}, mailLimits(t, m.db).Limits)
}

func TestLimitsThatAreSetBeforeTheFirstClaimOutlastIt(t *testing.T) {
	m := newMailer(t)
	assert.Equal(t, ops.FromDefault, mailLimits(t, m.db).ConcurrencyFrom)
	_, err := m.change(ops.LimitsChange{Reset: true})
	assert.ErrorContains(t, err, "does not know what the code says")

	m.mustChange(ops.LimitsChange{Concurrency: 7, NoRateLimit: true})
	assert.Equal(t, 7, m.claim(occurrence.Definition{LiveLeases: 50, RateLimit: perHour(2)}))
}

func TestRateLimitOfFlowsCanBeRaisedRemovedAndReset(t *testing.T) {
	database := countersigntest.Memory(t)
	db := database.Open()
	welcome := flow.Define[int, int]("welcome", flow.Options{RateLimit: perHour(2)})
	start := func(n int) {
		for range n {
			_, err := welcome.Start(t.Context(), db, 0, nil)
			require.NoError(t, err)
		}
	}
	runNewWorker := func() int {
		w := occurrence.NewWorker(database.Open(), countersign.DefaultScope(), occurrence.WorkerOptions{})
		welcome.Handle(w, func(*flow.Run, int) (int, error) { return 0, nil })
		return len(countersigntest.Work(t, w).Done)
	}
	change := func(c ops.LimitsChange) {
		kinds, err := ops.ReadLimits(t.Context(), db, ops.Filter{Name: "flow:welcome"})
		require.NoError(t, err)
		c.Subject = kinds[0].Subject
		_, err = ops.ChangeLimits(t.Context(), db, signedByAnn(c))
		require.NoError(t, err)
		database.Advance(time.Hour)
	}
	start(20)
	assert.Equal(t, 2, runNewWorker())
	change(ops.LimitsChange{RateLimit: perHour(5)})
	assert.Equal(t, 5, runNewWorker())
	change(ops.LimitsChange{NoRateLimit: true})
	assert.Equal(t, 13, runNewWorker())
	change(ops.LimitsChange{Reset: true})
	start(20)
	assert.Equal(t, 2, runNewWorker())
}

func TestAuditLogHasTheOldAndTheNewLimits(t *testing.T) {
	m := newMailer(t)
	m.claim(occurrence.Definition{LiveLeases: 5})
	c := ops.LimitsChange{Concurrency: 2, RateLimit: occurrence.RateLimit{Count: 100, Period: 15 * time.Minute}, DryRun: true}
	assert.Equal(t, 2, m.mustChange(c).Concurrency)
	assert.Equal(t, 5, mailLimits(t, m.db).Concurrency)
	assert.Empty(t, m.acts())

	c.DryRun = false
	m.mustChange(c)
	m.mustChange(c) // it changes nothing
	acts := m.acts()
	require.Len(t, acts, 1)
	assert.Equal(t, audit.Act{
		At: acts[0].At, Operator: "ann", Action: "configure", Subject: mailKind,
		Reason: "the provider is slow (concurrency from 5 to 2; rate limit from none to 100 per 15 minutes)",
	}, acts[0])

	kinds, err := ops.List(t.Context(), m.db, ops.Filter{Kind: countersign.TriggerSubject})
	require.NoError(t, err)
	assert.Contains(t, kinds.Items[0].Title, "of at most 2 running, 0 quarantined, rate limit 100 per 15 minutes")
}

func TestStaleChangeOfLimitsIsRefusedEvenIfTheValuesAreBack(t *testing.T) {
	m := newMailer(t)
	m.claim(occurrence.Definition{LiveLeases: 5})
	first := ops.LimitsChange{Concurrency: 2, Seen: mailLimits(t, m.db).Seen}
	m.mustChange(first)
	m.mustChange(ops.LimitsChange{Reset: true, Operator: "bob"})

	_, err := m.change(first)
	assert.Equal(t, &ops.ChangedError{Subject: mailKind}, err)
	now := mailLimits(t, m.db)
	assert.Equal(t, 5, now.Concurrency)
	assert.Equal(t, "bob", now.LastChange.Operator)

	for range 200 {
		m.Advance(time.Millisecond)
		require.NoError(t, m.db.RecordAct(t.Context(), audit.Act{Operator: "bob", Action: "look", Subject: "owner/a"}))
	}
	m.mustChange(ops.LimitsChange{Concurrency: 3, Seen: now.Seen}) // other acts don't make it stale
}

func TestOnlyOneOfSimultaneousChangesOfLimitsSucceeds(t *testing.T) {
	m := newMailer(t)
	seen := mailLimits(t, m.db).Seen
	var operators sync.WaitGroup
	for n := range 8 {
		operators.Go(func() {
			_, err := ops.ChangeLimits(t.Context(), m.db, signedByAnn(ops.LimitsChange{Concurrency: 10 + n, Seen: seen}))
			assert.True(t, err == nil || errors.Is(err, countersign.ErrConflict), err)
		})
	}
	operators.Wait()
	acts := m.acts()
	require.Len(t, acts, 1)
	assert.Contains(t, acts[0].Reason, fmt.Sprintf("from 1 to %d)", mailLimits(t, m.db).Concurrency))
}

func TestWrongLimitsAreRefused(t *testing.T) {
	m := newMailer(t)
	for want, c := range map[string]ops.LimitsChange{
		"concurrency is not between 1 and 1000000": {Concurrency: -1},
		"count is not between 1 and 1000000":       {RateLimit: perHour(1_000_001)},
		"period is not between":                    {RateLimit: occurrence.RateLimit{Count: 1}},
		"to set and to remove":                     {RateLimit: perHour(1), NoRateLimit: true},
		"to reset the limits and to set them":      {Concurrency: 1, Reset: true},
		"changes no limit":                         {},
		"reason":                                   {Concurrency: 2, Reason: strings.Repeat("x", audit.MaxReasonBytes)},
		"not that of a job kind":                   {Concurrency: 2, Subject: "owner/a"},
		"there is no trigger/default/default/mial": {Concurrency: 2, Subject: "trigger/default/default/mial"},
		"there is no trigger/default/nroth/mail":   {Concurrency: 2, Subject: "trigger/default/nroth/mail"},
	} {
		_, err := m.change(c)
		assert.ErrorIs(t, err, countersign.ErrRefused, want)
		assert.ErrorContains(t, err, want)
	}
	assert.Empty(t, m.acts())
}

func TestLimitsCanBeChangedBehindAWrapperWithoutTransactions(t *testing.T) {
	m := newMailer(t)
	wrapped := struct {
		store.Backend
		port.Carrier
	}{m.db, port.Pass(m.db)}
	_, err := ops.ChangeLimits(t.Context(), wrapped, signedByAnn(ops.LimitsChange{Concurrency: 3, Seen: mailLimits(t, wrapped).Seen}))
	require.NoError(t, err)
	assert.Equal(t, 3, m.claim(occurrence.Definition{}))
	assert.Zero(t, m.claim(occurrence.Definition{LiveLeases: 50}))
	assert.Len(t, m.acts(), 1)
}
