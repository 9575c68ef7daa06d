package jobs

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/cases/random"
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

// takeTurns claims one job at a time, each with a handle that knows nothing of the earlier claims.
func takeTurns(t suite.T, h suite.Harness) {
	const tenants = 3
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	for n := range tenants {
		s.SetUp(occurrence.ConfigureTrigger{Scope: tenantScope(n), Trigger: "a", LiveLeases: 10})
		s.Send(model.Accepted, sample.WorkOf(tenantScope(n), "a", "1", "2", "3"))
		s.DB.Clock.Pass(time.Second)
	}
	claim := func() occurrence.Claimed {
		t.Helper()
		all, err := s.DB.Handle().ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: sample.Shop.EventStore}, Worker: "w"})
		if err != nil || len(all) != 1 {
			t.Fatalf("want one job, got %+v, %v", all, err)
		}
		return all[0]
	}
	for _, id := range []string{"1", "2"} {
		served := map[countersign.Scope]bool{}
		for range tenants {
			job := claim()
			if served[job.Scope] || job.IdempotencyID != id {
				t.Fatalf("want job %s of a queue that has not had its turn, got job %s of %+v", id, job.IdempotencyID, job.Scope)
			}
			served[job.Scope] = true
		}
	}
	urgent := sample.WorkOf(tenantScope(tenants-1), "a", "urgent")
	urgent.Records[0].Priority = 1
	s.Send(model.Accepted, urgent)
	if job := claim(); job.IdempotencyID != "urgent" {
		t.Fatalf("want the higher priority before the next turn, got job %s of %+v", job.IdempotencyID, job.Scope)
	}
	passFullBacklog(session.New(t, h))
}

// passFullBacklog claims behind more jobs than a store reads at once. Their trigger is at its limit in their queue.
func passFullBacklog(s *session.Session) {
	s.Helper()
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a"), sample.AnyPayload("b")))
	const backlog = 1100
	var requests []occurrence.RecordOccurrences
	for ids := range slices.Chunk(sample.Numbered("job", backlog), occurrence.MaxRecords) {
		requests = append(requests, sample.WorkOf(tenantScope(0), "a", ids...))
	}
	for _, req := range append(requests, sample.WorkOf(tenantScope(0), "b", "of another trigger"), sample.WorkOf(tenantScope(1), "a", "of another queue")) {
		if _, err := s.Store.RecordOccurrences(s.Context(), req); err != nil {
			s.Fatalf("record: %v", err)
		}
		s.DB.Clock.Pass(time.Second)
	}
	const lanes, claims = 3, 5
	claimed := 0
	for range claims {
		all, err := s.Store.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: sample.Shop.EventStore}, Worker: "w", Max: lanes})
		if err != nil {
			s.Fatalf("claim: %v", err)
		}
		claimed += len(all)
	}
	if claimed != lanes {
		s.Fatalf("want one job of each trigger in each queue, got %d of %d. A backlog of %d jobs must not hide those of another trigger or queue", claimed, lanes, backlog)
	}
}

// backlogCases are about stores with many queues, triggers, schedules and waiting jobs. A store can't look at all of these in
// each claim, and must find the same jobs.
var backlogCases = []suite.Case{
	{Group: "queues", Name: "queue_with_many_triggers_follows_the_contract", Needs: []suite.Need{suite.NeedJobs}, Run: followContractAmongManyTriggers},
	{Group: "queues", Name: "due_jobs_are_found_among_many_queues", Needs: []suite.Need{suite.NeedJobs}, Run: claimAmongManyQueues},
	{Group: "queues", Name: "queues_take_turns", Needs: []suite.Need{suite.NeedJobs}, Run: takeTurns},
	{Group: "queues", Name: "many_schedules_tick_once", Needs: []suite.Need{suite.NeedQueues, suite.NeedSchedules}, Run: tickManySchedules},
	{Group: "queues", Name: "order_key_goes_on_however_a_job_ends", Needs: []suite.Need{suite.NeedJobs, suite.NeedOrderKeys}, Run: endJobsOfOrderKey},
	{Group: "queues", Name: "order_key_is_worked_while_it_grows", Needs: []suite.Need{suite.NeedJobs, suite.NeedOrderKeys}, Run: growOrderKey},
}

// manyQueues is more than a store of package engine looks at one by one.
const manyQueues = 34

func tenantScope(n int) countersign.Scope {
	return countersign.Namespace{EventStore: sample.Shop.EventStore, Name: fmt.Sprint("tenant ", n)}.Scope()
}

func followContractAmongManyTriggers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	namespace := countersign.Namespace{EventStore: "shop", Name: "eu"}
	all := []trigger.Trigger{sample.AnyPayload("t1"), sample.AnyPayload("t2")}
	for i := range manyQueues {
		all = append(all, sample.AnyPayload(fmt.Sprint("idle ", i)))
	}
	s.Send(model.Accepted, trigger.RegisterTriggers{EventStore: namespace.EventStore, Triggers: all})
	for _, one := range all {
		s.SetUp(occurrence.ConfigureTrigger{Scope: namespace.Scope(), Trigger: one.ID, LiveLeases: 3, AttemptLimit: 2})
	}
	g := &random.Generator{Rand: suite.NewRand(suite.NewSeed(t), 0), Model: s.Model, Kinds: store.Capabilities{Queues: true}, Met: s.Met}
	for step := range 10 * h.LimitRounds(30) {
		if g.OneIn(6) {
			s.DB.Clock.Pass(random.Pick(g, time.Second, time.Minute, time.Hour))
		}
		if step%10 == 0 {
			fresh := []occurrence.Record{g.Record(), g.Record(), g.Record()}
			for i := range fresh {
				fresh[i].IdempotencyID = fmt.Sprint(step, ".", i)
			}
			s.Exchange(occurrence.RecordOccurrences{Scope: namespace.Scope(), Records: fresh})
		}
		s.Exchange(g.Request())
	}
	s.CompareAll()
}

// claimAmongManyQueues lets jobs become due in each possible way, behind the backlogs of a paused trigger and of another worker.
func claimAmongManyQueues(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("another worker's"), sample.AnyPayload("mine")))
	later := func(r occurrence.RecordOccurrences, wait time.Duration) occurrence.RecordOccurrences {
		for i := range r.Records {
			r.Records[i].NotBefore = s.Model.Now().Add(wait)
		}
		return r
	}
	for n := range manyQueues {
		s.Send(model.Accepted, later(sample.WorkOf(tenantScope(n), "mine", "next year"), 365*24*time.Hour))
	}
	ids := make([]string, 150)
	for i := range ids {
		ids[i] = fmt.Sprint(i)
	}
	s.Send(model.Accepted, sample.WorkOf(tenantScope(0), "another worker's", ids[:40]...))
	canPause := s.CanTest(suite.NeedQueueOperations)
	if canPause {
		s.Send(model.Accepted, occurrence.ConfigureTrigger{Scope: tenantScope(1), Trigger: "mine", Pause: true, Operator: "ann"})
		s.Send(model.Accepted, later(sample.WorkOf(tenantScope(1), "mine", ids...), time.Second))
	}
	claim := occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: sample.Shop.EventStore}, Worker: "w", Max: 10, Triggers: []string{"mine"}}
	expect := func(want ...string) []occurrence.Claimed {
		t.Helper()
		all, err := s.Store.ClaimOccurrences(t.Context(), claim)
		var got []string
		for _, job := range all {
			got = append(got, job.IdempotencyID)
		}
		if err != nil || !slices.Equal(got, want) {
			t.Fatalf("want to claim %q, got %q, %v", want, got, err)
		}
		return all
	}
	expect()
	s.Send(model.Accepted, later(sample.WorkOf(tenantScope(20), "mine", "timer"), time.Minute))
	s.Send(model.Accepted, sample.WorkOf(tenantScope(manyQueues), "mine", "of a new tenant"))
	expect("of a new tenant")
	s.DB.Clock.Pass(61 * time.Second) // the lease ends, too
	var again []occurrence.Claimed
	for range 2 {
		all, err := s.Store.ClaimOccurrences(t.Context(), claim)
		if err != nil {
			t.Fatalf("claim: %v", err)
		}
		again = append(again, all...)
	}
	if len(again) != 2 {
		t.Fatalf("want the timer and the job whose lease has ended, got %+v", again)
	}
	expect()
	if _, err := s.Store.ReleaseOccurrence(t.Context(), occurrence.ReleaseOccurrence{Scope: again[0].Scope, Lease: again[0].Lease}); err != nil {
		t.Fatalf("release: %v", err)
	}
	expect(again[0].IdempotencyID)
	if canPause {
		s.Send(model.Accepted, occurrence.ConfigureTrigger{Scope: tenantScope(1), Trigger: "mine", Resume: true, Operator: "ann"})
		expect("0")
	}
}

func tickManySchedules(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	everywhere := countersign.Scope{EventStore: sample.Shop.EventStore}
	for n := range manyQueues + 2 {
		one := occurrence.Schedule{ID: fmt.Sprint(n), Trigger: "a", Cron: "@daily", Payload: []byte("1")}
		if n%2 == 0 {
			one.Cron = "@hourly"
		}
		if err := s.Store.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: tenantScope(n / manyQueues), Schedule: one}); err != nil {
			t.Fatalf("set schedule %d: %v", n, err)
		}
	}
	s.DB.Clock.Pass(24 * time.Hour)
	waiting := func() (counts [2]int) {
		for n := range counts {
			page, err := s.Store.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: tenantScope(n), Limit: 1000})
			if err != nil {
				t.Fatalf("list the jobs: %v", err)
			}
			counts[n] = len(page.Occurrences)
		}
		return counts
	}
	tick := func(scope countersign.Scope, want [2]int) {
		t.Helper()
		next, err := s.Store.TickSchedules(t.Context(), scope)
		if got := waiting(); err != nil || next <= 0 || next > time.Hour || got != want {
			t.Fatalf("%+v: want %v ticks, got %v; the next one comes in %v; %v", scope, want, got, next, err)
		}
	}
	tick(tenantScope(0), [2]int{manyQueues, 0})
	tick(everywhere, [2]int{manyQueues, 2})
	tick(everywhere, [2]int{manyQueues, 2})
	s.DB.Clock.Pass(24 * time.Hour)
	tick(everywhere, [2]int{2 * manyQueues, 4})
}

func keyedWork(key string, ids ...string) occurrence.RecordOccurrences {
	r := sample.WorkOf(sample.Queue, "a", ids...)
	for i := range r.Records {
		r.Records[i].OrderKey = key
	}
	return r
}

// endJobsOfOrderKey ends the first and the middle jobs of a key in each possible way. After each, the next job can be claimed.
func endJobsOfOrderKey(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: 10, AttemptLimit: 1})
	first := keyedWork("k", "1", "2", "3", "4")
	first.Records[2].Priority = 1
	s.Send(model.Accepted, first)
	for _, id := range []string{"5", "6", "7", "8"} {
		s.Send(model.Accepted, keyedWork("k", id))
	}
	// A store must not take the other job for a sign that the key goes on.
	s.Send(model.Accepted, sample.WorkOf(sample.Queue, "a", "other"))
	s.SetUp(occurrence.ListOccurrences{Scope: sample.Queue, State: occurrence.Waiting, Limit: 100})
	claim := func() occurrence.Lease {
		t.Helper()
		all := s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Max: 10, Lease: time.Minute}).Value.([]occurrence.Claimed)
		return all[0].Lease
	}
	cancel := func(id string) {
		s.Send(model.Accepted, occurrence.CancelOccurrence{Scope: sample.Queue, ID: occurrence.ID(sample.Queue, "a", id), Operator: "ann"})
	}
	s.Send(model.Accepted, occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: claim()})
	s.Send(model.Accepted, occurrence.FailOccurrence{Scope: sample.Queue, Lease: claim(), Never: true})
	if s.CanTest(suite.NeedQueueOperations) {
		cancel("4")
		cancel("3")
		s.Send(model.Accepted, occurrence.RetryQuarantined{Scope: sample.Queue, ID: occurrence.ID(sample.Queue, "a", "2"), Operator: "ann"})
	}
	s.Send(model.Accepted, occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: claim()})
	claim()
	s.DB.Clock.Pass(2 * time.Minute) // the next claim quarantines job 5
	s.Send(model.Accepted, occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: claim()})
	s.CompareAll()
}

// growOrderKey records jobs of one key, alone and in transactions, while another process completes them.
func growOrderKey(t suite.T, h suite.Harness) {
	const total = 40
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: 10})
	other := s.DB.Handle()
	var recording sync.WaitGroup
	defer recording.Wait()
	recorded := make(chan struct{})
	recording.Go(func() {
		defer close(recorded)
		defer suite.FailOnPanic(t)
		for n := 0; n < total && !t.Failed() && t.Context().Err() == nil; {
			err := recordPair(t.Context(), other, n)
			if err == nil {
				n += 2
			} else if !model.Answered(0, err).IsTransient() {
				t.Errorf("record %d: %v", n, err)
			}
		}
	})
	for done := 0; done < total && !t.Failed(); {
		isAllRecorded := false
		select {
		case <-recorded:
			isAllRecorded = true
		default:
		}
		a := s.UntilAnswered(occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Max: 5})
		all, _ := a.Value.([]occurrence.Claimed)
		if a.Err == nil && len(all) == 0 && !isAllRecorded {
			continue
		}
		if a.Err != nil || len(all) != 1 || all[0].IdempotencyID != fmt.Sprint(done) {
			t.Fatalf("want to claim job %d, got %+v, %v", done, all, a.Err)
		}
		if err := s.UntilAnswered(occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: all[0].Lease}).Err; err != nil {
			t.Fatalf("complete job %d: %v", done, err)
		}
		done++
	}
}

// recordPair records the jobs n and n+1. Every third pair is recorded in a transaction, if the backend has them.
func recordPair(ctx context.Context, hd *session.Handle, n int) error {
	pair := keyedWork("k", fmt.Sprint(n), fmt.Sprint(n+1))
	if n%3 > 0 || !hd.Met[suite.NeedTransactions] {
		_, err := hd.RecordOccurrences(ctx, pair)
		return err
	}
	return hd.Backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		_, err := tx.RecordOccurrences(ctx, pair)
		return err
	})
}
