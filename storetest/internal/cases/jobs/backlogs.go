package storetest

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/trigger"
)

// backlogCases are about stores with many queues, triggers, schedules and waiting jobs. A store can't look at all of these in
// each claim, and must find the same jobs.
var backlogCases = []Case{
	{Group: "queues", Name: "queue_with_many_triggers_follows_the_contract", Needs: []Need{NeedJobs}, Run: followContractAmongManyTriggers},
	{Group: "queues", Name: "due_jobs_are_found_among_many_queues", Needs: []Need{NeedJobs}, Run: claimAmongManyQueues},
	{Group: "queues", Name: "queues_take_turns", Needs: []Need{NeedJobs}, Run: takeTurns},
	{Group: "queues", Name: "many_schedules_tick_once", Needs: []Need{NeedQueues, NeedSchedules}, Run: tickManySchedules},
	{Group: "queues", Name: "order_key_goes_on_however_a_job_ends", Needs: []Need{NeedJobs}, Run: endJobsOfOrderKey},
	{Group: "queues", Name: "order_key_is_worked_while_it_grows", Needs: []Need{NeedJobs}, Run: growOrderKey},
}

// manyQueues is more than a store of package engine looks at one by one.
const manyQueues = 34

func tenantScope(n int) countersign.Scope {
	return countersign.Namespace{EventStore: shop.EventStore, Name: fmt.Sprint("tenant ", n)}.Scope()
}

func followContractAmongManyTriggers(t T, h Harness) {
	s := newSession(t, h)
	namespace := countersign.Namespace{EventStore: "shop", Name: "eu"}
	all := []trigger.Trigger{anyPayload("t1"), anyPayload("t2")}
	for i := range manyQueues {
		all = append(all, anyPayload(fmt.Sprint("idle ", i)))
	}
	s.send(accepted, trigger.RegisterTriggers{EventStore: namespace.EventStore, Triggers: all})
	for _, one := range all {
		s.setUp(occurrence.ConfigureTrigger{Scope: namespace.Scope(), Trigger: one.ID, LiveLeases: 3, AttemptLimit: 2})
	}
	g := &generator{rand: newRand(newSeed(t), 0), model: s.model, kinds: store.Capabilities{Queues: true}, met: s.met}
	for step := range 10 * h.rounds(30) {
		if g.oneIn(6) {
			s.db.clock.pass(pick(g, time.Second, time.Minute, time.Hour))
		}
		if step%10 == 0 {
			fresh := []occurrence.Record{g.record(), g.record(), g.record()}
			for i := range fresh {
				fresh[i].IdempotencyID = fmt.Sprint(step, ".", i)
			}
			s.exchange(occurrence.RecordOccurrences{Scope: namespace.Scope(), Records: fresh})
		}
		s.exchange(g.request())
	}
	s.compareAll()
}

// claimAmongManyQueues lets jobs become due in each possible way, behind the backlogs of a paused trigger and of another worker.
func claimAmongManyQueues(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("another worker's"), anyPayload("mine")))
	later := func(r occurrence.RecordOccurrences, wait time.Duration) occurrence.RecordOccurrences {
		for i := range r.Records {
			r.Records[i].NotBefore = s.model.now().Add(wait)
		}
		return r
	}
	for n := range manyQueues {
		s.send(accepted, later(workOf(tenantScope(n), "mine", "next year"), 365*24*time.Hour))
	}
	ids := make([]string, 150)
	for i := range ids {
		ids[i] = fmt.Sprint(i)
	}
	s.send(accepted, workOf(tenantScope(0), "another worker's", ids[:40]...))
	canPause := s.canTest(needQueueOperations)
	if canPause {
		s.send(accepted, occurrence.ConfigureTrigger{Scope: tenantScope(1), Trigger: "mine", Pause: true, Operator: "ann"})
		s.send(accepted, later(workOf(tenantScope(1), "mine", ids...), time.Second))
	}
	claim := occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: shop.EventStore}, Worker: "w", Max: 10, Triggers: []string{"mine"}}
	expect := func(want ...string) []occurrence.Claimed {
		t.Helper()
		all, err := s.store.ClaimOccurrences(t.Context(), claim)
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
	s.send(accepted, later(workOf(tenantScope(20), "mine", "timer"), time.Minute))
	s.send(accepted, workOf(tenantScope(manyQueues), "mine", "of a new tenant"))
	expect("of a new tenant")
	s.db.clock.pass(61 * time.Second) // the lease ends, too
	var again []occurrence.Claimed
	for range 2 {
		all, err := s.store.ClaimOccurrences(t.Context(), claim)
		if err != nil {
			t.Fatalf("claim: %v", err)
		}
		again = append(again, all...)
	}
	if len(again) != 2 {
		t.Fatalf("want the timer and the job whose lease has ended, got %+v", again)
	}
	expect()
	if _, err := s.store.ReleaseOccurrence(t.Context(), occurrence.ReleaseOccurrence{Scope: again[0].Scope, Lease: again[0].Lease}); err != nil {
		t.Fatalf("release: %v", err)
	}
	expect(again[0].IdempotencyID)
	if canPause {
		s.send(accepted, occurrence.ConfigureTrigger{Scope: tenantScope(1), Trigger: "mine", Resume: true, Operator: "ann"})
		expect("0")
	}
}

func tickManySchedules(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a")))
	everywhere := countersign.Scope{EventStore: shop.EventStore}
	for n := range manyQueues + 2 {
		one := occurrence.Schedule{ID: fmt.Sprint(n), Trigger: "a", Cron: "@daily", Payload: []byte("1")}
		if n%2 == 0 {
			one.Cron = "@hourly"
		}
		if err := s.store.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: tenantScope(n / manyQueues), Schedule: one}); err != nil {
			t.Fatalf("set schedule %d: %v", n, err)
		}
	}
	s.db.clock.pass(24 * time.Hour)
	waiting := func() (counts [2]int) {
		for n := range counts {
			page, err := s.store.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: tenantScope(n), Limit: 1000})
			if err != nil {
				t.Fatalf("list the jobs: %v", err)
			}
			counts[n] = len(page.Occurrences)
		}
		return counts
	}
	tick := func(scope countersign.Scope, want [2]int) {
		t.Helper()
		next, err := s.store.TickSchedules(t.Context(), scope)
		if got := waiting(); err != nil || next <= 0 || next > time.Hour || got != want {
			t.Fatalf("%+v: want %v ticks, got %v; the next one comes in %v; %v", scope, want, got, next, err)
		}
	}
	tick(tenantScope(0), [2]int{manyQueues, 0})
	tick(everywhere, [2]int{manyQueues, 2})
	tick(everywhere, [2]int{manyQueues, 2})
	s.db.clock.pass(24 * time.Hour)
	tick(everywhere, [2]int{2 * manyQueues, 4})
}

func keyedWork(key string, ids ...string) occurrence.RecordOccurrences {
	r := workOf(work1, "a", ids...)
	for i := range r.Records {
		r.Records[i].OrderKey = key
	}
	return r
}

// endJobsOfOrderKey ends the first and the middle jobs of a key in each possible way. After each, the next job can be claimed.
func endJobsOfOrderKey(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a")))
	s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", LiveLeases: 10, AttemptLimit: 1})
	first := keyedWork("k", "1", "2", "3", "4")
	first.Records[2].Priority = 1
	s.send(accepted, first)
	for _, id := range []string{"5", "6", "7", "8"} {
		s.send(accepted, keyedWork("k", id))
	}
	// A store must not take the other job for a sign that the key goes on.
	s.send(accepted, workOf(work1, "a", "other"))
	s.setUp(occurrence.ListOccurrences{Scope: work1, State: occurrence.Waiting, Limit: 100})
	claim := func() occurrence.Lease {
		t.Helper()
		all := s.send(accepted, occurrence.ClaimOccurrences{Scope: work1, Worker: "w", Max: 10, Lease: time.Minute}).value.([]occurrence.Claimed)
		return all[0].Lease
	}
	cancel := func(id string) {
		s.send(accepted, occurrence.CancelOccurrence{Scope: work1, ID: occurrence.ID(work1, "a", id), Operator: "ann"})
	}
	s.send(accepted, occurrence.CompleteOccurrence{Scope: work1, Lease: claim()})
	s.send(accepted, occurrence.FailOccurrence{Scope: work1, Lease: claim(), Never: true})
	if s.canTest(needQueueOperations) {
		cancel("4")
		cancel("3")
		s.send(accepted, occurrence.RetryQuarantined{Scope: work1, ID: occurrence.ID(work1, "a", "2"), Operator: "ann"})
	}
	s.send(accepted, occurrence.CompleteOccurrence{Scope: work1, Lease: claim()})
	claim()
	s.db.clock.pass(2 * time.Minute) // the next claim quarantines job 5
	s.send(accepted, occurrence.CompleteOccurrence{Scope: work1, Lease: claim()})
	s.compareAll()
}

// growOrderKey records jobs of one key, alone and in transactions, while another process completes them.
func growOrderKey(t T, h Harness) {
	const total = 40
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a")))
	s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", LiveLeases: 10})
	other := s.db.handle()
	var recording sync.WaitGroup
	defer recording.Wait()
	recorded := make(chan struct{})
	recording.Go(func() {
		defer close(recorded)
		defer failOnPanic(t)
		for n := 0; n < total && !t.Failed() && t.Context().Err() == nil; {
			err := recordPair(t.Context(), other, n)
			if err == nil {
				n += 2
			} else if !answered(0, err).isTransient() {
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
		a := s.untilAnswered(occurrence.ClaimOccurrences{Scope: work1, Worker: "w", Max: 5})
		all, _ := a.value.([]occurrence.Claimed)
		if a.err == nil && len(all) == 0 && !isAllRecorded {
			continue
		}
		if a.err != nil || len(all) != 1 || all[0].IdempotencyID != fmt.Sprint(done) {
			t.Fatalf("want to claim job %d, got %+v, %v", done, all, a.err)
		}
		if err := s.untilAnswered(occurrence.CompleteOccurrence{Scope: work1, Lease: all[0].Lease}).err; err != nil {
			t.Fatalf("complete job %d: %v", done, err)
		}
		done++
	}
}

// recordPair records the jobs n and n+1. Every third pair is recorded in a transaction, if the backend has them.
func recordPair(ctx context.Context, hd *handle, n int) error {
	pair := keyedWork("k", fmt.Sprint(n), fmt.Sprint(n+1))
	if n%3 > 0 || !hd.met[NeedTransactions] {
		_, err := hd.RecordOccurrences(ctx, pair)
		return err
	}
	return hd.backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
		_, err := tx.RecordOccurrences(ctx, pair)
		return err
	})
}
