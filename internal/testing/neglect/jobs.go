package neglect

import (
	"fmt"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/trigger"
)

var (
	shop = countersign.Namespace{EventStore: "shop", Name: "eu"}

	// tended is the queue whose schedules a worker looks after.
	tended = countersign.Namespace{EventStore: "shop", Name: "us"}
)

// addTrigger registers a trigger, and expects it with the id of its oldest job.
func (f *filler) addTrigger(name, oldest string, want ops.Place) {
	f.register(name)
	want.Kind = ops.TriggerPlace
	want.Name = name
	want.Scope = shop.Scope()
	want.Subject = countersign.NewSubject(countersign.TriggerSubject, shop.EventStore, shop.Name, name)
	if oldest != "" {
		want.Oldest = countersign.NewSubject(countersign.JobSubject, occurrence.ID(shop.Scope(), name, oldest))
	}
	f.expect(want)
}

func (f *filler) register(name string) {
	f.check(f.db.RegisterTriggers(f.ctx, trigger.RegisterTriggers{EventStore: shop.EventStore, Triggers: []trigger.Trigger{{ID: name, Schema: []byte("true")}}}))
}

func (f *filler) record(name, id string, r occurrence.Record) {
	r.Trigger = name
	r.IdempotencyID = id
	r.Payload = []byte("1")
	f.check(occurrence.NewClient(f.db, shop.Scope()).Record(f.ctx, r))
}

func (f *filler) claim(name string, lease time.Duration) occurrence.Claimed {
	claimed, err := f.db.ClaimOccurrences(f.ctx, occurrence.ClaimOccurrences{Scope: shop.Scope(), Triggers: []string{name}, Worker: "w", Max: 1, Lease: lease})
	return only(f, claimed, err)
}

func (f *filler) quarantine(name string) {
	f.record(name, "1", occurrence.Record{})
	f.check(f.db.FailOccurrence(f.ctx, occurrence.FailOccurrence{Scope: shop.Scope(), Lease: f.claim(name, 0).Lease, Error: "no", Never: true}))
}

func (f *filler) addJobs() {
	const year = 365 * 24 * time.Hour
	const behindOne = "1 job waits for an earlier job with the same order key"

	f.addTrigger("due", "1", ops.Place{Waiting: 1, Since: f.start, Waits: ops.WaitCounts{Due: 1}})
	f.record("due", "1", occurrence.Record{})

	f.addTrigger("delayed", "1", ops.Place{Waiting: 1, Later: 1, Since: f.at(3 * time.Hour), Next: f.at(year), Waits: ops.WaitCounts{Due: 1, Scheduled: 1}})
	f.record("delayed", "1", occurrence.Record{NotBefore: f.at(3 * time.Hour)})
	f.record("delayed", "2", occurrence.Record{NotBefore: f.at(year)})

	f.addTrigger("abandoned", "1", ops.Place{Waiting: 1, Abandoned: 1, Since: f.at(time.Minute), Note: "1 job has lost its worker"})
	f.record("abandoned", "1", occurrence.Record{})
	f.claim("abandoned", time.Minute)

	f.addTrigger("sleeping", "", ops.Place{Waiting: 1, Later: 1, Next: f.at(year), Note: behindOne, Waits: ops.WaitCounts{Scheduled: 1, BehindOrderKey: 1}})
	f.record("sleeping", "1", occurrence.Record{OrderKey: "key"})
	f.record("sleeping", "behind it", occurrence.Record{OrderKey: "key"})
	f.check(f.db.ReleaseOccurrence(f.ctx, occurrence.ReleaseOccurrence{Scope: shop.Scope(), Lease: f.claim("sleeping", 0).Lease, Until: f.at(year)}))

	f.addTrigger("ordered", "other key", ops.Place{Waiting: 3, Since: f.at(4 * time.Hour), Note: behindOne, Waits: ops.WaitCounts{Due: 2, BehindOrderKey: 1}})
	f.record("ordered", "1", occurrence.Record{OrderKey: "key", NotBefore: f.at(5 * time.Hour)})
	f.record("ordered", "behind it", occurrence.Record{OrderKey: "key"})
	f.after(4*time.Hour, func() { f.record("ordered", "other key", occurrence.Record{OrderKey: "other"}) })

	f.addTrigger("retried", "2", ops.Place{Waiting: 2, Since: f.at(time.Hour), Waits: ops.WaitCounts{Due: 2}})
	f.quarantine("retried")
	f.after(time.Hour, func() { f.record("retried", "2", occurrence.Record{}) })
	f.after(2*time.Hour, func() {
		f.check(f.db.RetryQuarantined(f.ctx, occurrence.RetryQuarantined{Scope: shop.Scope(), ID: occurrence.ID(shop.Scope(), "retried", "1"), Operator: "ann"}))
	})

	f.addTrigger("paused", "1", ops.Place{Waiting: 1, Since: f.start, Paused: true, Note: "paused by ann: no paper", Waits: ops.WaitCounts{Due: 1}})
	f.record("paused", "1", occurrence.Record{})
	f.check(f.db.ConfigureTrigger(f.ctx, occurrence.ConfigureTrigger{Scope: shop.Scope(), Trigger: "paused", Pause: true, Operator: "ann", Reason: "no paper"}))

	f.addTrigger("limited", "1", ops.Place{Waiting: 1, Since: f.start, Note: "it has a rate limit", Waits: ops.WaitCounts{Due: 1}})
	f.record("limited", "1", occurrence.Record{})
	f.check(f.db.ConfigureTrigger(f.ctx, occurrence.ConfigureTrigger{Scope: shop.Scope(), Trigger: "limited", RateLimit: occurrence.RateLimit{Count: 1, Period: time.Hour}}))

	f.addTrigger("quarantined", "", ops.Place{Stuck: 1})
	f.quarantine("quarantined")

	f.addTrigger("held", "1", ops.Place{Stuck: 1, Held: 1, Since: f.at(occurrence.FirstRetry), Note: "1 job is held", Waits: ops.WaitCounts{Held: 1}})
	f.record("held", "1", occurrence.Record{})
	f.check(f.db.FailOccurrence(f.ctx, occurrence.FailOccurrence{Scope: shop.Scope(), Lease: f.claim("held", 0).Lease, Error: "no fit", Hold: true}))

	f.addTrigger("done", "", ops.Place{})
	f.record("done", "1", occurrence.Record{})
	f.check(f.db.CompleteOccurrence(f.ctx, occurrence.CompleteOccurrence{Scope: shop.Scope(), Lease: f.claim("done", 0).Lease}))

	f.addTrigger("running", "", ops.Place{Running: 1})
	f.record("running", "1", occurrence.Record{})
	f.after(Duration, func() { f.claim("running", time.Hour) })

	f.addTrigger("for the past", "1", ops.Place{Waiting: 1, Since: f.at(Duration), Waits: ops.WaitCounts{Due: 1}})
	f.after(Duration, func() { f.record("for the past", "1", occurrence.Record{NotBefore: f.start}) })
}

// addFailingJob has a job that is late from its first failure on, and not from its recording or its latest failure.
func (f *filler) addFailingJob() {
	const name = "failing"
	f.addTrigger(name, "1", ops.Place{
		Waiting: 1, Since: f.at(time.Hour), Waits: ops.WaitCounts{Retrying: 1}, Note: "1 job is failing", Error: "no paper",
		Failing: 1, FailingSince: f.at(time.Hour), FailingItem: countersign.NewSubject(countersign.JobSubject, occurrence.ID(shop.Scope(), name, "1")),
		DueSince: f.at(2*time.Hour + 2*occurrence.FirstRetry), // after its second back-off
	})
	f.record(name, "1", occurrence.Record{})
	fail := func() {
		f.check(f.db.FailOccurrence(f.ctx, occurrence.FailOccurrence{Scope: shop.Scope(), Lease: f.claim(name, 0).Lease, Error: "no paper"}))
	}
	f.after(time.Hour, fail)
	f.after(2*time.Hour, fail)
}

func (f *filler) addSchedules() {
	f.register("tick")
	add := func(ns countersign.Namespace, s occurrence.Schedule, want ops.Place) {
		s.Trigger = "tick"
		s.Payload = []byte("1")
		f.check(nil, f.db.SetSchedule(f.ctx, occurrence.SetSchedule{Scope: ns.Scope(), Schedule: s}))
		want.Kind = ops.SchedulePlace
		want.Name = s.ID
		want.Scope = ns.Scope()
		want.Subject = countersign.NewSubject(countersign.TriggerSubject, ns.EventStore, ns.Name, "tick")
		f.expect(want)
	}
	first := f.start.Truncate(time.Hour).Add(time.Hour)
	add(shop, occurrence.Schedule{ID: "forgotten", Cron: "@hourly"}, ops.Place{Waiting: 1, Since: first, Next: first, Note: "no worker has recorded its tick"})
	add(shop, occurrence.Schedule{ID: "never", Cron: "0 0 30 2 *"}, ops.Place{Note: "it never ticks"})

	// Its worker comes back too late for two ticks, and skips them.
	add(tended, occurrence.Schedule{ID: "skipping", Cron: fmt.Sprintf("0 %d * * *", first.Hour()), Missed: occurrence.MissedSkip}, ops.Place{Next: first.Add(48 * time.Hour)})
	f.after(Duration, func() { f.check(f.db.TickSchedules(f.ctx, tended.Scope())) })
}
