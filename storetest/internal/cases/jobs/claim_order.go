package jobs

import (
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// claimOneByOne claims single jobs, a microsecond before and exactly at each time that matters. A store reads only the
// first few jobs for such a claim. So a wrong condition or order shows here, although the rule would correct it in a
// large claim.
func claimOneByOne(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.DB.Clock.Pass(sample.Century)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	scripts := []func(claimScript){claimByPriority, claimAtDueTimes, claimPostponed, claimUpToTheLimits}
	if s.Met[suite.NeedOrderKeys] {
		scripts = append(scripts, claimByOrderKey, claimBehindQuarantines)
	}
	for n, script := range scripts {
		c := claimScript{s, tenantScope(n)}
		s.SetUp(occurrence.ConfigureTrigger{Scope: c.scope, Trigger: "a", LiveLeases: 20, AttemptLimit: 5})
		script(c)
	}
	s.CompareAll()
	claimAcrossLanes(s)
}

// A claimScript sends requests to one queue. The model computes what each claim must return.
type claimScript struct {
	*session.Session
	scope countersign.Scope
}

// record fills in the trigger and the payload.
func (c claimScript) record(records ...occurrence.Record) {
	c.Helper()
	for i := range records {
		records[i].Trigger, records[i].Payload = "a", []byte(`1`)
	}
	c.Send(model.Accepted, occurrence.RecordOccurrences{Scope: c.scope, Records: records})
}

func (c claimScript) claim(maxJobs int) []occurrence.Claimed {
	c.Helper()
	req := occurrence.ClaimOccurrences{Scope: c.scope, Worker: "w", Max: maxJobs}
	return c.Send(model.Accepted, req).Value.([]occurrence.Claimed)
}

func (c claimScript) complete(jobs []occurrence.Claimed) {
	c.Helper()
	for _, job := range jobs {
		c.Send(model.Accepted, occurrence.CompleteOccurrence{Scope: c.scope, Lease: job.Lease})
	}
}

// drain claims and completes one job after another, until none is due.
func (c claimScript) drain() {
	c.Helper()
	for jobs := c.claim(1); len(jobs) > 0; jobs = c.claim(1) {
		c.complete(jobs)
	}
}

// claimAfter lets a wait pass, and returns the job that is due exactly then.
func (c claimScript) claimAfter(wait time.Duration) occurrence.Claimed {
	c.Helper()
	c.DB.Clock.Pass(wait - time.Microsecond)
	c.drain()
	c.DB.Clock.Pass(time.Microsecond)
	return c.claim(1)[0]
}

// claimByPriority records jobs in one request, in several at the same time, and at later times.
func claimByPriority(c claimScript) {
	var batch []occurrence.Record
	for i, priority := range []int{0, -1, 0, 10, 2, 0, -10, 2} {
		batch = append(batch, occurrence.Record{IdempotencyID: fmt.Sprint(9 - i), Priority: priority})
	}
	c.record(batch...)
	c.record(occurrence.Record{IdempotencyID: "at the same time"})
	c.DB.Clock.Pass(time.Microsecond)
	c.record(occurrence.Record{IdempotencyID: "due long ago", NotBefore: c.Model.Now().Add(-time.Hour)})
	c.claim(3) // they keep running
	c.drain()
}

// claimAtDueTimes lets an urgent job become due in each way. Until then, it must not hide the other jobs.
func claimAtDueTimes(c claimScript) {
	c.record(occurrence.Record{IdempotencyID: "urgent", Priority: 1, NotBefore: c.Model.Now().Add(time.Second)})
	c.record(occurrence.Record{IdempotencyID: "before its time"})
	job := c.claimAfter(time.Second)
	c.Send(model.Accepted, occurrence.FailOccurrence{Scope: c.scope, Lease: job.Lease, Error: "it fails"})
	c.record(occurrence.Record{IdempotencyID: "during its back-off"})
	c.claimAfter(occurrence.FirstRetry)
	c.record(occurrence.Record{IdempotencyID: "during its lease"})
	job = c.claimAfter(occurrence.DefaultLease)
	for _, length := range []time.Duration{2 * occurrence.DefaultLease, time.Second} {
		c.Send(model.Accepted, occurrence.RenewLease{Scope: c.scope, Lease: job.Lease, Length: length})
		job = c.claimAfter(length)
	}
}

// claimPostponed checks that a postponed job goes behind those that were recorded until it was due, and before later
// ones.
func claimPostponed(c claimScript) {
	c.record(occurrence.Record{IdempotencyID: "postponed"}, occurrence.Record{IdempotencyID: "given back"})
	jobs := c.claim(2)
	c.Send(model.Accepted, occurrence.ReleaseOccurrence{Scope: c.scope, Lease: jobs[0].Lease, Delay: time.Second})
	c.record(occurrence.Record{IdempotencyID: "before"})
	c.Send(model.Accepted, occurrence.ReleaseOccurrence{Scope: c.scope, Lease: jobs[1].Lease})
	c.DB.Clock.Pass(time.Second)
	c.record(occurrence.Record{IdempotencyID: "at its due time"})
	c.DB.Clock.Pass(time.Microsecond)
	c.record(occurrence.Record{IdempotencyID: "after"})
	c.drain()
}

// claimUpToTheLimits counts the leases of earlier claims, and only those that are live.
func claimUpToTheLimits(c claimScript) {
	c.SetUp(occurrence.ConfigureTrigger{Scope: c.scope, Trigger: "a", LiveLeases: 3})
	c.Send(model.Accepted, sample.WorkOf(c.scope, "a", sample.Numbered("job", 6)...))
	first := c.claim(2)
	c.claim(2)
	c.claim(1)
	c.complete(first)
	c.claim(3)
	c.DB.Clock.Pass(occurrence.DefaultLease)
	c.claim(5) // it takes each ended lease over once
}

// claimAcrossLanes claims from several triggers and queues at once. Each has room for one more job, and must get
// exactly that.
func claimAcrossLanes(s *session.Session) {
	s.Helper()
	const eventStore, maxClaims = "several queues", 5
	triggers := []string{"a", "b"}
	s.Send(model.Accepted, trigger.RegisterTriggers{EventStore: eventStore, Triggers: []trigger.Trigger{sample.AnyPayload("a"), sample.AnyPayload("b")}})
	var want, got []string
	for _, scope := range []countersign.Scope{countersign.Application(eventStore), {EventStore: eventStore, Namespace: "eu"}} {
		for _, id := range triggers {
			s.SetUp(occurrence.ConfigureTrigger{Scope: scope, Trigger: id, LiveLeases: 2})
			s.Send(model.Accepted, sample.WorkOf(scope, id, "1", "2", "3"))
			s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: scope, Worker: "w", Triggers: []string{id}})
			want = append(want, fmt.Sprintf("job 2 of %s in %+v", id, scope))
		}
	}
	for range maxClaims { // a claim across queues may find a job late
		claim := occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: eventStore}, Worker: "w", Max: 100}
		jobs, err := s.Store.ClaimOccurrences(s.Context(), claim)
		if err != nil {
			s.Failf(claim, "want the jobs that are due, got the error %v", err)
		}
		for _, job := range jobs {
			got = append(got, fmt.Sprintf("job %s of %s in %+v", job.IdempotencyID, job.Trigger, job.Scope))
		}
	}
	slices.Sort(want)
	slices.Sort(got)
	if !slices.Equal(got, want) {
		s.Fatalf("each trigger has room for one more job in each queue: want to claim %q, got %q", want, got)
	}
}

// claimByOrderKey lets the first job of a key wait, run, fail and end, while more urgent ones wait behind it.
func claimByOrderKey(c claimScript) {
	c.record(
		occurrence.Record{IdempotencyID: "first", OrderKey: "k", NotBefore: c.Model.Now().Add(time.Second)},
		occurrence.Record{IdempotencyID: "second", OrderKey: "k", Priority: 1},
		occurrence.Record{IdempotencyID: "without a key, later", NotBefore: c.Model.Now().Add(time.Hour)},
	)
	c.record(occurrence.Record{IdempotencyID: "third", OrderKey: "k", Priority: 2})
	c.record(occurrence.Record{IdempotencyID: "without a key"}, occurrence.Record{IdempotencyID: "of another key", OrderKey: "l"})
	job := c.claimAfter(time.Second)
	c.record(occurrence.Record{IdempotencyID: "while it runs"})
	c.drain()
	c.Send(model.Accepted, occurrence.FailOccurrence{Scope: c.scope, Lease: job.Lease, Error: "it fails"})
	job = c.claimAfter(occurrence.FirstRetry)
	c.Send(model.Accepted, occurrence.FailOccurrence{Scope: c.scope, Lease: job.Lease, Error: "it fails", Never: true})
	c.drain()
}

// claimBehindQuarantines loses the last lease of a key's first job. The claim that quarantines it takes the next job of
// the key.
func claimBehindQuarantines(c claimScript) {
	c.SetUp(occurrence.ConfigureTrigger{Scope: c.scope, Trigger: "a", AttemptLimit: 1})
	c.record(
		occurrence.Record{IdempotencyID: "first", OrderKey: "k"},
		occurrence.Record{IdempotencyID: "second", OrderKey: "k"},
		occurrence.Record{IdempotencyID: "third", OrderKey: "k"},
	)
	c.claim(1)
	c.claimAfter(occurrence.DefaultLease)
	c.record(occurrence.Record{IdempotencyID: "without a key"})
	c.DB.Clock.Pass(occurrence.DefaultLease)
	c.drain()
}
