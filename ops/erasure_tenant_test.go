package ops_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/audit"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/eventlog"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/relay"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/store/driver"
	"github.com/countersign/countersign/store/engine"
	"github.com/countersign/countersign/store/engine/storeadmin"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var (
	acme       = countersign.Namespace{EventStore: "shop", Name: "acme"}
	acmeNorth  = countersign.Namespace{EventStore: "shop", Name: "acme-north"}
	acmeOfBlog = countersign.Namespace{EventStore: "blog", Name: "acme"}
	sharedJobs = countersign.Application("shop")

	perEndpoint = occurrence.NewLimit("endpoint", occurrence.LimitOptions{Concurrency: 2, PerKey: true})
	hookJob     = occurrence.Define[string]("hook", occurrence.JobOptions{Limits: []*occurrence.Limit{perEndpoint}})
	saleJob     = occurrence.Define[string]("sale", occurrence.JobOptions{})    // sends, and records a noticeJob in the shared queue
	noticeJob   = occurrence.Define[string]("notice", occurrence.JobOptions{})  // sends, and records a hookJob for later
	doomedJob   = occurrence.Define[string]("failing", occurrence.JobOptions{}) // has a compensation
	payoutFlow  = flow.Define[string, string]("payout", flow.Options{})
	waitingFlow = flow.Define[string, string]("waiting", flow.Options{})
)

// A tenantDesk has workers for two event stores, and notes the payloads of the functions that they run.
type tenantDesk struct {
	*privacyDesk
	shop, blog *occurrence.Worker
	ran        chan string
}

func newTenantDesk(t *testing.T) *tenantDesk {
	d := &tenantDesk{privacyDesk: newPrivacyDesk(t), ran: make(chan string, 1_000)}
	d.shop = d.newWorker("shop")
	d.blog = d.newWorker("blog")
	return d
}

func (d *tenantDesk) newWorker(eventStore string) *occurrence.Worker {
	w := occurrence.NewWorker(d.db, countersign.Scope{EventStore: eventStore}, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
	shared := countersign.Application(eventStore)
	note := func(data string) error {
		d.ran <- data
		return nil
	}
	send := func(ctx context.Context, data string) error {
		return relay.Send(ctx, d.db, relay.Message{Kind: "mail", Key: "everybody", Payload: []byte(data)})
	}
	hookJob.Handle(w, func(_ context.Context, data string, _ occurrence.Claimed) error {
		if data == "429" {
			return perEndpoint.Throttled(time.Hour, errors.New("too many requests"))
		}
		return note(data)
	})
	saleJob.Handle(w, func(ctx context.Context, data string, job occurrence.Claimed) error {
		return errors.Join(send(ctx, data), d.handle(ctx, "of-job", job.ID, data, noticeJob, &occurrence.RecordOptions{Scope: shared}))
	})
	noticeJob.Handle(w, func(ctx context.Context, data string, _ occurrence.Claimed) error {
		_, err := hookJob.Record(ctx, d.db, data, &occurrence.RecordOptions{Scope: shared, Delay: time.Hour})
		return errors.Join(err, send(ctx, data))
	})
	doomedJob.Handle(w, func(_ context.Context, data string, _ occurrence.Claimed) error {
		return occurrence.Never(errors.New(data))
	})
	doomedJob.OnGiveUp(w, func(_ context.Context, data string, _ occurrence.Claimed, _ occurrence.Occurrence) error {
		return occurrence.NotYet(time.Hour, errors.Join(note(data), errors.New("later")))
	})
	payoutFlow.Handle(w, func(f *flow.Run, data string) (string, error) {
		undo := flow.Undo(func(context.Context, string, string) error { return note(data) }, nil)
		if _, err := flow.Call(f, "charge", func(context.Context, string) (string, error) { return data, nil }, nil, undo); err != nil {
			return "", err
		}
		child, err := waitingFlow.StartChild(f, "approval", data)
		if err != nil {
			return "", err
		}
		return child.Wait(f, "approved")
	})
	waitingFlow.Handle(w, func(f *flow.Run, _ string) (string, error) { return settled.Await(f, "settlement", time.Hour) })
	return w
}

// runAll runs what is due, and returns the payloads that were noted.
func (d *tenantDesk) runAll() (ran []string) {
	d.Helper()
	for _, w := range []*occurrence.Worker{d.shop, d.blog} {
		_, err := w.RunDue(d.Context())
		require.NoError(d, err)
	}
	for len(d.ran) > 0 {
		ran = append(ran, <-d.ran)
	}
	return ran
}

// plantTenant gives a tenant finished and unfinished work of all kinds. All tenants use the same ids.
func (d *tenantDesk) plantTenant(tenant countersign.Namespace, data string) {
	d.Helper()
	ctx := d.Context()
	inQueue := occurrence.RecordOptions{Scope: tenant.Scope(), ID: "order-1"}
	require.NoError(d, d.handle(ctx, "request", "of-"+tenant.EventStore+tenant.Name, data, saleJob, &inQueue))
	d.record(doomedJob, data, inQueue)
	_, err := payoutFlow.Start(ctx, d.db, data, &inQueue)
	require.NoError(d, err)
	d.runAll()
	publication := d.publishOne()
	require.NoError(d, d.handle(ctx, "consumer", publication, data, hookJob, &occurrence.RecordOptions{Scope: countersign.Application(tenant.EventStore), Delay: time.Hour}))
	d.publish()
	d.record(saleJob, data, occurrence.RecordOptions{Scope: tenant.Scope(), UniqueKey: "again"})
	d.runAll()
	require.NoError(d, hookJob.Schedule(ctx, d.db, "@hourly", data, &occurrence.ScheduleOptions{Scope: tenant.Scope()}))
	d.configureKey(tenant.EventStore, tenant.Name)
}

func (d *tenantDesk) configureKey(eventStore, key string) {
	d.Helper()
	require.NoError(d, perEndpoint.Configure(d.Context(), d.db, occurrence.ConfigureLimitKey{EventStore: eventStore, Key: key, Concurrency: 7}))
}

// hasKey reports whether a limit has a row for a key.
func (d *tenantDesk) hasKey(eventStore, key string) bool {
	d.Helper()
	var export strings.Builder
	require.NoError(d, storeadmin.Export(d.Context(), d.engine, &export))
	for line := range strings.Lines(export.String()) {
		if strings.Contains(line, `"limit_keys"`) && strings.Contains(line, `"`+eventStore+`"`) && strings.Contains(line, `"`+key+`"`) {
			return true
		}
	}
	return false
}

func (d *tenantDesk) eraseTenant(tenant countersign.Namespace) ops.TenantErasure {
	d.Helper()
	outcome, err := ops.EraseTenant(d.Context(), d.db, byAnn, tenant, nil)
	require.NoError(d, err)
	return outcome
}

func (d *tenantDesk) requireSound() {
	d.Helper()
	violations, err := storeadmin.Verify(d.Context(), d.engine, nil)
	require.NoError(d, err)
	require.Empty(d, violations)
}

func TestTenantIsErasedWithAllThatItHasCausedAndNothingOfItsNeighbours(t *testing.T) {
	d := newTenantDesk(t)
	d.plantTenant(acmeNorth, strangersData)
	d.plantTenant(acmeOfBlog, strangersData)
	d.publish()
	d.plantTenant(acme, personalData)
	d.record(saleJob, strangersData, occurrence.RecordOptions{Scope: acmeOfBlog.Scope()})
	d.runAll() // its messages wait behind those of acme
	own, strangers, acts := d.copiesOf(personalData), d.copiesOf(strangersData), countActs(t, d.db)

	preview, err := ops.EraseTenant(t.Context(), d.db, ops.Decision{DryRun: true}, acme, nil)
	require.NoError(t, err)
	assert.Equal(t, ops.TenantRecords{Schedules: 1, Jobs: 11, UnfinishedJobs: 7, OutboxMessages: 4, UnsentMessages: 2, Messages: 4}, preview.Found)
	assert.False(t, preview.IsComplete)
	assert.Equal(t, own, d.copiesOf(personalData))
	assert.Equal(t, acts, countActs(t, d.db))

	outcome := d.eraseTenant(acme)
	require.True(t, outcome.IsComplete, outcome.Remains)
	assert.Equal(t, preview.Found, outcome.Found)
	assert.Contains(t, strings.Join(outcome.Unknown, " "), "Durable owners")
	assert.Zero(t, d.copiesOf(personalData))
	assert.Equal(t, strangers, d.copiesOf(strangersData))
	assert.Equal(t, []bool{false, true, true}, []bool{d.hasKey("shop", "acme"), d.hasKey("shop", "acme-north"), d.hasKey("blog", "acme")})
	d.requireSound()
	page, err := d.db.ListActs(t.Context(), audit.ListActs{})
	require.NoError(t, err)
	assert.Contains(t, fmt.Sprint(page.Acts), "ann erase tenant/shop/acme request 17")

	claims, err := d.db.ClaimEffects(t.Context(), relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	require.Len(t, claims, 1)
	assert.Len(t, claims[0].Publications, 2)
	d.advance(3 * time.Hour)
	ran := d.runAll()
	assert.Contains(t, ran, strangersData)
	assert.NotContains(t, ran, personalData)
	assert.True(t, d.eraseTenant(acme).IsComplete)

	d.record(hookJob, "a new start", occurrence.RecordOptions{Scope: acme.Scope()})
	assert.Contains(t, d.runAll(), "a new start", "the pause has ended")
}

// A crashingDriver fails from one transaction on.
type crashingDriver struct {
	driver.Driver
	left int
}

var errCrash = errors.New("the process has crashed")

func (c *crashingDriver) Transact(ctx context.Context, body func(context.Context, driver.Tx) error) error {
	if c.left--; c.left < 0 {
		return errCrash
	}
	return c.Driver.Transact(ctx, body)
}

func TestErasureOfATenantFindsTheRestAfterACrashAtAnyTransaction(t *testing.T) {
	for transactions, isComplete := 0, false; !isComplete; transactions++ {
		d := newTenantDesk(t)
		d.plantTenant(acme, personalData)
		d.configureKey("shop", "hooks.acme.example")
		d.record(hookJob, personalData, occurrence.RecordOptions{Scope: acme.Scope(), LimitKey: "hooks.acme.example"})
		crashing := engine.New(&crashingDriver{Driver: engine.DriverOf(d.engine), left: transactions}, engine.Options{})
		outcome, err := ops.EraseTenant(t.Context(), crashing, byAnn, acme, nil)
		isComplete = outcome.IsComplete
		require.Equal(t, isComplete, err == nil, err)
		require.True(t, d.eraseTenant(acme).IsComplete, transactions)
		require.Zero(t, d.copiesOf(personalData), transactions)
		require.False(t, d.hasKey("shop", "acme") || d.hasKey("shop", "hooks.acme.example"), transactions)
		d.requireSound()
	}
}

func TestLargeTenantIsErasedInSteps(t *testing.T) {
	const jobs = 1_050
	d := newTenantDesk(t)
	err := store.Atomically(t.Context(), d.db, func(ctx context.Context, tx store.Backend) (err error) {
		for i := 0; i < jobs && err == nil; i++ {
			_, err = hookJob.Record(ctx, tx, personalData, &occurrence.RecordOptions{Scope: acme.Scope(), OrderKey: "one line"})
		}
		return err
	})
	require.NoError(t, err)
	var unfinished []int
	for isComplete := false; !isComplete; {
		outcome, err := ops.EraseTenant(t.Context(), d.db, byAnn, acme, func(int) bool { return false })
		require.NoError(t, err)
		require.NotEqual(t, outcome.IsComplete, outcome.IsStopped)
		require.Empty(t, d.runAll(), "what is not cancelled yet is paused")
		unfinished = append(unfinished, outcome.Found.UnfinishedJobs)
		isComplete = outcome.IsComplete
	}
	assert.Equal(t, []int{jobs, 50, 0, 0, 0}, unfinished)
	assert.Zero(t, d.copiesOf(personalData))
}

func TestErasureOfATenantWaitsForHandlersAndRelays(t *testing.T) {
	d := newTenantDesk(t)
	ctx := t.Context()
	job := d.record(hookJob, personalData, occurrence.RecordOptions{Scope: acme.Scope()})
	claimed, err := d.db.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: acme.Scope(), Worker: "w", Lease: 10 * time.Minute})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	send := func(id string) {
		require.NoError(t, relay.Send(ctx, d.db, relay.Message{ID: id, Kind: "mail", Key: "everybody", Tenant: "acme", Payload: []byte(personalData)}))
	}
	send("leased")
	leases, err := d.db.ClaimEffects(ctx, relay.ClaimEffects{Relay: "r"})
	require.NoError(t, err)
	send("behind")

	outcome := d.eraseTenant(acme)
	require.False(t, outcome.IsComplete)
	leased := countersign.NewSubject(countersign.EffectSubject, relay.OwnerOfKey("everybody"), "leased")
	assert.ElementsMatch(t, []countersign.Subject{job, leased}, subjectsOfErasure(outcome.Remains))
	d.requireSound()

	_, err = d.db.SettleEffects(ctx, relay.SettleEffects{Lease: leases[0].Lease, Failed: "leased", Error: "no mailbox " + personalData})
	require.NoError(t, err)
	assert.Equal(t, []countersign.Subject{job}, subjectsOfErasure(d.eraseTenant(acme).Remains))

	d.sendFor(job, relay.Message{Kind: "mail", Payload: []byte(personalData)}) // the handler's last words
	d.advance(11 * time.Minute)
	require.True(t, d.eraseTenant(acme).IsComplete)
	assert.Zero(t, d.copiesOf(personalData))
	d.requireSound()
}

func TestErasureOfATenantFindsWhatAnErasedJobOfASharedQueueHasCausedMeanwhile(t *testing.T) {
	d := newTenantDesk(t)
	ctx := t.Context()
	caused := countersign.WithCause(ctx, d.record(hookJob, personalData, occurrence.RecordOptions{Scope: acme.Scope()}))
	shared, err := hookJob.Record(caused, d.db, personalData, &occurrence.RecordOptions{Scope: sharedJobs, ID: "shared"})
	require.NoError(t, err)
	hasSent := false
	outcome, err := ops.EraseTenant(ctx, d.db, byAnn, acme, func(int) bool {
		job, err := hookJob.Ref("shared").In(sharedJobs).Read(ctx, d.db)
		require.NoError(t, err)
		if len(job.Payload) == 0 && !hasSent { // as a handler does that has outlived its lease
			d.sendFor(countersign.NewSubject(countersign.JobSubject, shared.ID), relay.Message{Kind: "mail", Payload: []byte(personalData)})
			hasSent = true
		}
		return true
	})
	require.NoError(t, err)
	require.True(t, outcome.IsComplete && hasSent)
	assert.Zero(t, d.copiesOf(personalData))
}

func TestErasureOfATenantNamesItsCallsInDoubtAndDoesNotWaitForThem(t *testing.T) {
	d := newTenantDesk(t)
	transfer := flow.Define[string, string]("transfer", flow.Options{})
	transfer.Handle(d.shop, func(f *flow.Run, data string) (string, error) {
		return flow.Call(f, "pay", func(context.Context, string) (string, error) { return "", errors.New(data) },
			func(context.Context, string) (string, bool, error) { return "", false, nil })
	})
	caused := countersign.WithCause(t.Context(), d.record(hookJob, personalData, occurrence.RecordOptions{Scope: acme.Scope()}))
	for _, queue := range []countersign.Scope{acme.Scope(), sharedJobs} {
		_, err := transfer.Start(caused, d.db, personalData, &occurrence.RecordOptions{Scope: queue})
		require.NoError(t, err)
	}
	d.runAll()

	outcome := d.eraseTenant(acme)
	require.True(t, outcome.IsComplete, outcome.Remains)
	assert.Contains(t, strings.Join(outcome.Warnings, " "), "2 calls in doubt")
	assert.Zero(t, d.copiesOf(personalData))
	d.requireSound()
	require.Len(t, outcome.LeftAlone, 2)
	for _, call := range outcome.LeftAlone {
		_, err := ops.Do(t.Context(), d.db, ops.Decision{Action: ops.Absent, Subject: call.Subject, Seen: call.Seen, Operator: "ann", Reason: "the bank has none"})
		require.NoError(t, err)
	}
}

func TestErasureOfATenantWaitsForAnObserverThatHasEventsToHandle(t *testing.T) {
	d := newTenantDesk(t)
	key := eventlog.ObserverKey{Sequence: eventlog.Log(acme), Name: "mailer"}
	_, err := d.db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "sold", Schema: []byte("true")}}})
	require.NoError(t, err)
	_, err = d.db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: key.Sequence, Events: []eventlog.Event{{Type: "sold", Source: "s", Content: []byte(`"` + personalData + `"`)}}})
	require.NoError(t, err)
	_, err = d.db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: key, Holder: "h"})
	require.NoError(t, err)
	partition := countersign.NewSubject(countersign.PartitionSubject, "shop", "acme", key.Sequence.Name, "mailer", "s")
	d.sendFor(partition, relay.Message{Kind: "mail", Payload: []byte(personalData)})
	require.Len(t, d.eraseTenant(acme).Remains, 1)
	d.advance(time.Hour)
	require.True(t, d.eraseTenant(acme).IsComplete)
	assert.Zero(t, d.copiesOf(personalData))
}

func TestErasureOfATenantTakesTheTimersAndParkedEffectsOfASharedOwner(t *testing.T) {
	d := newTenantDesk(t)
	job := d.record(hookJob, personalData, occurrence.RecordOptions{Scope: acme.Scope()})
	payload := durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(personalData)}
	_, err := d.db.CommitOwner(countersign.WithCause(t.Context(), job), durable.Commit{
		Owner: "stock", Create: true, Inbox: durable.Inbox{ID: "1"},
		State:   durable.Append(durable.Payload{SchemaVersion: 1, CodecVersion: 1, Bytes: []byte(strangersData)}),
		Effects: []durable.Intent{{ID: "parked", Payload: payload}, {ID: "timer", Payload: payload, NotBefore: time.Now().AddDate(50, 0, 0)}},
	})
	require.NoError(t, err)
	d.park("parked", personalData)
	require.True(t, d.eraseTenant(acme).IsComplete)
	assert.Zero(t, d.copiesOf(personalData))
	assert.Equal(t, 1, d.copiesOf(strangersData))
	d.requireSound()
}

func TestErasureOfATenantLeavesWhatMayBeAnothers(t *testing.T) {
	d := newTenantDesk(t)
	ctx := t.Context()
	caused := countersign.WithCause(ctx, d.record(hookJob, personalData, occurrence.RecordOptions{Scope: acme.Scope()}))
	_, err := hookJob.Record(caused, d.db, strangersData, &occurrence.RecordOptions{Scope: acmeNorth.Scope(), Delay: 24 * time.Hour})
	require.NoError(t, err)
	merged, err := hookJob.Record(caused, d.db, personalData, &occurrence.RecordOptions{Scope: sharedJobs, UniqueKey: "rebuild"})
	require.NoError(t, err)
	require.NoError(t, d.handle(ctx, "order", "for-both", strangersData, hookJob, &occurrence.RecordOptions{Scope: acmeNorth.Scope(), Delay: 24 * time.Hour}))
	_, err = hookJob.Record(countersign.WithCause(ctx, "message/order/for-both"), d.db, personalData, &occurrence.RecordOptions{Scope: acme.Scope()})
	require.NoError(t, err)
	d.record(hookJob, strangersData, occurrence.RecordOptions{Scope: acmeOfBlog.Scope(), Delay: 24 * time.Hour})
	require.NoError(t, relay.Send(ctx, d.db, relay.Message{ID: "unclear", Key: "k", Kind: "mail", Tenant: "acme", Payload: []byte(strangersData)}))
	strangers := d.copiesOf(strangersData)

	unclear := countersign.NewSubject(countersign.EffectSubject, relay.OwnerOfKey("k"), "unclear")
	assert.ElementsMatch(t, []countersign.Subject{countersign.Subject("job/" + merged.ID), unclear}, subjectsOfErasure(d.eraseTenant(acme).Remains))
	assert.Len(t, d.runAll(), 1)
	d.publish()
	outcome := d.eraseTenant(acme)
	require.True(t, outcome.IsComplete)
	assert.Len(t, outcome.LeftAlone, 2)
	assert.Zero(t, d.copiesOf(personalData))
	assert.Equal(t, strangers, d.copiesOf(strangersData))
}

func TestJobErasesTheTenantThatHasCausedIt(t *testing.T) {
	d := newTenantDesk(t)
	var outcome ops.TenantErasure
	var failure error
	deletion := occurrence.Define[string]("delete-account", occurrence.JobOptions{})
	deletion.Handle(d.shop, func(ctx context.Context, _ string, _ occurrence.Claimed) error {
		outcome, failure = ops.EraseTenant(ctx, d.db, byAnn, acme, nil)
		return nil
	})
	d.plantTenant(acme, personalData)
	cause := d.record(deletion, "", occurrence.RecordOptions{Scope: acme.Scope()})
	d.runAll()
	require.ErrorIs(t, failure, countersign.ErrMalformed, "from the tenant's own queue")

	caller, err := deletion.Record(countersign.WithCause(t.Context(), cause), d.db, "", &occurrence.RecordOptions{ID: "delete", Scope: sharedJobs})
	require.NoError(t, err)
	d.runAll()
	require.NoError(t, failure)
	assert.True(t, outcome.IsComplete)
	assert.EqualValues(t, "job/"+caller.ID, outcome.Caller)
	assert.Zero(t, d.copiesOf(personalData))
	job, err := deletion.Ref("delete").In(sharedJobs).Read(t.Context(), d.db)
	require.NoError(t, err)
	assert.Equal(t, occurrence.Completed, job.State)
}

func TestErasureOfATenantRefusesMistakesBeforeAnyChange(t *testing.T) {
	d := newTenantDesk(t)
	ctx := t.Context()
	d.record(hookJob, personalData, occurrence.RecordOptions{Scope: acme.Scope()})
	other, err := ops.EraseTenant(ctx, d.db, ops.Decision{DryRun: true}, acmeNorth, nil)
	require.NoError(t, err)
	assert.Contains(t, other.Warnings[0], "no records of this tenant")
	for _, decision := range []ops.Decision{{Reason: "r"}, {Operator: "ann"}, {Operator: "ann", Reason: "r", Action: ops.Cancel}, {Operator: "ann", Reason: "r", Seen: other.Seen}} {
		_, err := ops.EraseTenant(ctx, d.db, decision, acme, nil)
		assert.ErrorIs(t, err, countersign.ErrMalformed, decision)
	}
	_, err = ops.EraseTenant(ctx, d.db, byAnn, countersign.Namespace{Name: "acme"}, nil)
	assert.ErrorIs(t, err, countersign.ErrMalformed)
	err = store.Atomically(ctx, d.db, func(ctx context.Context, tx store.Backend) error {
		_, err := ops.EraseTenant(ctx, tx, byAnn, acme, nil)
		return err
	})
	assert.ErrorIs(t, err, countersign.ErrMalformed)
	assert.Zero(t, countActs(t, d.db))
	assert.Equal(t, []string{personalData}, d.runAll())
}

func TestErasureOfAnIDThatNamesATenantIsNotCompleteWhileThatHasWork(t *testing.T) {
	for _, q := range []ops.ErasureQuery{{ID: "acme"}, {ID: "acme", Tenant: "acme", Scan: true}} {
		d := newTenantDesk(t)
		d.record(saleJob, personalData, occurrence.RecordOptions{Scope: acme.Scope()})
		steps := []func(){func() { d.runAll() }, d.publish, func() { d.advance(2 * time.Hour) }, func() { d.runAll() }}
		for _, next := range steps { // each ends some of the work
			plan := d.plan(q)
			require.Contains(t, strings.Join(plan.Warnings, " "), "names a tenant")
			outcome := d.erase(plan)
			require.False(t, outcome.IsComplete)
			require.Contains(t, outcome.Remains.Records[0].Obstacle, "erase-tenant")
			next()
		}
		outcome := d.erase(d.plan(q))
		assert.True(t, outcome.IsComplete, outcome.Remains.Records)
		assert.Len(t, outcome.Remains.Warnings, 1)
	}
}

func TestErasureFindsJobsAndSchedulesByTheirLimitKeyAndRemovesIt(t *testing.T) {
	d := newTenantDesk(t)
	for id, data := range map[string]string{person: personalData, person + "0": strangersData} {
		d.configureKey("shop", id)
		d.record(hookJob, data, occurrence.RecordOptions{Scope: sharedJobs, LimitKey: id})
		_, err := payoutFlow.Start(t.Context(), d.db, data, &occurrence.RecordOptions{Scope: sharedJobs, LimitKey: id})
		require.NoError(t, err)
	}
	require.NoError(t, hookJob.Schedule(t.Context(), d.db, "@hourly", personalData, &occurrence.ScheduleOptions{Scope: sharedJobs, LimitKey: person}))
	assert.Len(t, d.plan(quickSearch).Records, 2)
	d.runAll()
	d.advance(50 * time.Minute)
	d.runAll()
	d.requireErased(fullScan)
	assert.Zero(t, d.copiesOf(`"`+person+`"`))
	assert.True(t, d.hasKey("shop", person+"0"))
	d.requireSound()
}

func TestKeyOfAnErasedJobStaysWhileOthersUseIt(t *testing.T) {
	d := newTenantDesk(t)
	record := func(id, key, data string) countersign.Subject {
		d.configureKey("shop", key)
		return d.record(hookJob, data, occurrence.RecordOptions{Scope: sharedJobs, ID: id + "/" + key, LimitKey: key})
	}
	for _, key := range []string{"own.example", "paused.example", "idle.example"} {
		record(person, key, personalData)
	}
	idle := record("other", "idle.example", strangersData)
	d.runAll()
	record("other", "paused.example", "429")
	d.runAll()
	record(person, "waiting.example", personalData)

	d.requireErased(fullScan)
	for key, stays := range map[string]bool{"own.example": false, "waiting.example": false, "paused.example": true, "idle.example": true} {
		assert.Equal(t, stays, d.hasKey("shop", key), key)
	}
	record("third", "paused.example", strangersData)
	assert.Empty(t, d.runAll(), "the pause holds")
	d.do(ops.Erase, idle)
	assert.False(t, d.hasKey("shop", "idle.example"))
}

func TestKeyStaysWhileAnErasedJobHoldsItsPlace(t *testing.T) {
	d := newTenantDesk(t)
	d.record(hookJob, strangersData, occurrence.RecordOptions{Scope: acme.Scope()})
	d.runAll() // the limit is stored
	job := d.record(hookJob, personalData, occurrence.RecordOptions{Scope: sharedJobs, LimitKey: "acme"})
	claimed, err := d.db.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: sharedJobs, Worker: "w"})
	require.NoError(t, err)
	require.Len(t, claimed, 1)
	d.do(ops.Erase, job)
	for _, stays := range []bool{true, false} {
		_, err = d.db.DropNamespace(t.Context(), acme)
		require.NoError(t, err)
		assert.Equal(t, stays, d.hasKey("shop", "acme"))
		d.advance(time.Hour)
	}
}

func TestErasureOfATenantDoesNotWaitForAFailingObserver(t *testing.T) {
	d := newTenantDesk(t)
	key := eventlog.ObserverKey{Sequence: eventlog.Log(acme), Name: "webhooks"}
	_, err := d.db.RegisterEventTypes(t.Context(), eventlog.RegisterEventTypes{EventStore: "shop", Types: []eventlog.EventType{{ID: "sold", Schema: []byte("true")}}})
	require.NoError(t, err)
	sold := eventlog.Event{Type: "sold", Source: "s", Content: []byte(`"` + personalData + `"`)}
	_, err = d.db.AppendEvents(t.Context(), eventlog.AppendEvents{Sequence: key.Sequence, Events: []eventlog.Event{sold, sold}})
	require.NoError(t, err)
	state, err := d.db.ClaimObserver(t.Context(), eventlog.ClaimObserver{Key: key, Holder: "h"})
	require.NoError(t, err)
	failed := eventlog.PartitionProgress{Source: "s", Failed: true, Error: "connection refused", Attempt: 1, Outage: true}
	_, err = d.db.SaveObserver(t.Context(), eventlog.SaveObserver{Key: key, Fence: state.Fence, Next: 1, Partitions: []eventlog.PartitionProgress{failed}})
	require.NoError(t, err)

	outcome := d.eraseTenant(acme)
	assert.True(t, outcome.IsComplete)
	require.Len(t, outcome.Warnings, 1)
	assert.Contains(t, outcome.Warnings[0], "failing observers: webhooks")
	assert.Zero(t, d.copiesOf(personalData))
}
