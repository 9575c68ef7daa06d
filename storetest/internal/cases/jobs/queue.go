package storetest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
)

var queueCases = append([]Case{
	{Group: "queues", Name: "pages_have_everything_once", Needs: []Need{NeedQueues}, Run: pageThroughWork},
	{Group: "queues", Name: "much_delayed_work_keeps_its_order", Needs: []Need{NeedJobs}, Run: claimDelayed},
	{Group: "queues", Name: "backlog_of_an_order_key_holds_up_no_others", Needs: []Need{NeedJobs}, Run: claimBehindOrderKey},
	{Group: "queues", Name: "startup_and_shutdown_are_recorded_once", Needs: []Need{NeedJobs}, Run: recordLifecycle},
	{Group: "queues", Name: "waiting_workers_are_woken", Needs: []Need{NeedJobs}, Run: waitForWork},
	{Group: "queues", Name: "observers_see_each_change", Needs: []Need{NeedQueues}, Run: observeWork},
	{Group: "queues", Name: "work_has_one_worker_at_a_time", Needs: []Need{NeedJobs}, Run: workAtOnce},
	{Group: "queues", Name: "worker_of_an_event_store_finds_every_queue", Needs: []Need{NeedJobs}, Run: findQueues},
	{Group: "queues", Name: "schedules_record_each_tick_once", Needs: []Need{NeedQueues, NeedSchedules}, Run: tickSchedules},
	{Group: "queues", Name: "follow_up_work_commits_with_its_transaction", Needs: []Need{NeedJobs, NeedTransactions}, Run: recordInTransactions},
}, slices.Concat(jobCases, typedJobCases, backlogCases, snapshotCases)...)

// pageThroughWork lists a queue in small pages. A page also ends when it has enough bytes.
func pageThroughWork(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a"), anyPayload("b")))
	var want []string
	for i := range 50 {
		r := workOf(work1, string(rune('a'+i%2)), fmt.Sprint(i))
		if i%5 == 4 {
			r.Records[0].NotBefore = s.model.now().Add(time.Duration(100-i) * time.Second)
		}
		s.send(accepted, r)
	}
	for _, delayed := range []bool{false, true} { // what is ready comes first; delayed work is in the order of its times
		for i := range 50 {
			if i%5 == 4 == delayed {
				if delayed {
					i = 53 - i
				}
				want = append(want, fmt.Sprint(i))
			}
		}
	}
	for _, limit := range []int{1, 7, 50} {
		if limit == 50 { // without a state, everything is in the order in which it was recorded
			slices.SortFunc(want, func(a, b string) int { return cmp.Or(len(a)-len(b), strings.Compare(a, b)) })
		}
		var got []string
		for req := (occurrence.ListOccurrences{Scope: work1, State: []occurrence.State{occurrence.Waiting, ""}[limit/50], Limit: limit % 50}); ; {
			page, err := s.store.ListOccurrences(t.Context(), req)
			if err != nil || len(page.Occurrences) > cmp.Or(limit, occurrence.DefaultPageLimit) {
				t.Fatalf("%+v: %d occurrences, %v", req, len(page.Occurrences), err)
			}
			for _, o := range page.Occurrences {
				got = append(got, o.IdempotencyID)
			}
			if req.After = page.Next; req.After == "" {
				break
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("pages of %d have\n%v, want\n%v", limit, got, want)
		}
	}
	large := workOf(shop.Scope(), "a", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10")
	for i := range large.Records {
		large.Records[i].Payload = []byte(`"` + strings.Repeat("x", occurrence.MaxPayloadBytes-2) + `"`)
	}
	if _, err := s.store.RecordOccurrences(t.Context(), large); err != nil {
		t.Fatalf("record: %v", err)
	}
	page, err := s.store.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: large.Scope, State: occurrence.Waiting})
	if n := len(page.Occurrences); err != nil || n < 5 || n == len(large.Records) || page.Next == "" {
		t.Errorf("a page of large occurrences must end after about %d bytes, and say where the next one begins; it has %d of %d; %v", occurrence.MaxPageBytes, n, len(large.Records), err)
	}
	s.compareAll()
}

// claimDelayed claims when much delayed work has become due. What is urgent comes first, although it was due last.
func claimDelayed(t T, h Harness) {
	const total = 130
	s := newSession(t, h)
	r := occurrence.RecordOccurrences{Scope: work1}
	for i := range total {
		r.Records = append(r.Records, workOf(work1, "a", fmt.Sprint(i)).Records...)
		r.Records[i].NotBefore = s.model.now().Add(time.Duration(i+1) * time.Second)
	}
	r.Records[total-1].Priority = 1
	s.send(accepted, registerTriggers(anyPayload("a")))
	s.send(accepted, r)
	s.db.clock.pass(time.Hour)
	claimed, err := s.store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: work1, Worker: "w"})
	if want := r.Records[total-1].IdempotencyID; err != nil || len(claimed) != 1 || claimed[0].IdempotencyID != want {
		t.Errorf("want %q, got %+v, %v", want, claimed, err)
	}
}

// claimBehindOrderKey claims a job that was recorded behind many with one order key. It comes
// before the later jobs of another trigger, although these could fill the claim.
func claimBehindOrderKey(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a"), anyPayload("b")))
	s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", LiveLeases: 5})
	r := occurrence.RecordOccurrences{Scope: work1}
	for i := range 130 {
		r.Records = append(r.Records, occurrence.Record{Trigger: "a", IdempotencyID: fmt.Sprint(i), Payload: []byte("1"), OrderKey: "k"})
	}
	s.send(accepted, r)
	s.send(accepted, workOf(work1, "a", "behind"))
	s.send(accepted, workOf(work1, "b", "later"))
	s.send(accepted, occurrence.ClaimOccurrences{Scope: work1, Worker: "w", Max: 2})
	s.compareAll()
}

// recordLifecycle records twice that a process starts and stops. Another process finds each once.
func recordLifecycle(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a")))
	client := occurrence.NewClient(s.store, work1)
	var ids []string
	for _, again := range []bool{false, true} {
		up, upErr := client.RecordStartup(t.Context(), "a", "process", nil)
		down, downErr := client.RecordShutdown(t.Context(), "a", "process", nil)
		if err := errors.Join(upErr, downErr); err != nil || up.AlreadyRecorded != again || down.AlreadyRecorded != again {
			t.Fatalf("want AlreadyRecorded %t, got %+v, %+v, %v", again, up, down, err)
		}
		ids = append(ids, up.ID, down.ID)
	}
	s.store = s.db.handle()
	if all, err := s.listJobs(work1, ids...); err != nil || len(all) != 2 || all[0].Kind != occurrence.Startup || all[1].Kind != occurrence.Shutdown {
		t.Errorf("want a startup and a shutdown, got %+v, %v", all, err)
	}
}

// waitForWork claims before there is anything to claim. The worker gets the work as soon as it is recorded,
// also by another process, and when it is due.
func waitForWork(t T, h Harness) {
	s := newSession(t, h)
	other := s.db.handle()
	s.send(accepted, registerTriggers(anyPayload("a")))
	for i, hd := range []*handle{s.store, other, other} {
		r := workOf(work1, "a", fmt.Sprint(i))
		// The last one is delayed. A worker that looks before the clock is moved waits that long in real time.
		r.Records[0].NotBefore = s.model.now().Add(time.Duration(i/2) * 100 * time.Millisecond)
		type result struct {
			all []occurrence.Claimed
			err error
		}
		got := make(chan result, 1)
		began := time.Now()
		go func() {
			defer failOnPanic(t)
			all, err := hd.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: work1, Worker: "w", Wait: patience(t)})
			got <- result{all, err}
		}()
		s.send(accepted, r)
		s.db.clock.pass(time.Minute)
		g := <-got
		if g.err != nil || len(g.all) != 1 || g.all[0].IdempotencyID != fmt.Sprint(i) || time.Since(began) >= patience(t) {
			t.Fatalf("work %d: claimed %+v after %v; %v", i, g.all, time.Since(began), g.err)
		}
		if _, err := s.store.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: work1, Lease: g.all[0].Lease}); err != nil {
			t.Fatalf("complete: %v", err)
		}
	}
}

// observeWork observes a queue while another process records delayed work, and until that is due.
func observeWork(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a")))
	r := workOf(work1, "a", "1")
	r.Records[0].NotBefore = s.model.now().Add(time.Minute)
	const recorded, due = 1, 2
	state, tries := 0, 0
	for seen, err := range s.store.ObserveOccurrences(t.Context(), occurrence.ObserveOccurrences{Scope: work1}) {
		now := min(len(seen.Occurrences), recorded)
		if now == recorded && !seen.Occurrences[0].DueAt.After(seen.Now) {
			now = due
		}
		if tries++; err != nil || now > state || tries > 100 {
			t.Fatalf("snapshot %d: want step %d, got %+v, %v", tries, state, seen, err)
		}
		switch {
		case now < state: // not seen yet
			continue
		case now == 0:
			if _, err := s.db.handle().RecordOccurrences(t.Context(), r); err != nil {
				t.Fatalf("record: %v", err)
			}
		case now == recorded:
			s.db.clock.pass(2 * time.Minute)
		case now == due:
			return
		}
		state++
	}
	t.Errorf("the snapshots have ended after step %d", state)
}

// workAtOnce lets several workers claim and complete everything. No piece has two workers, and a trigger
// never has more leases than it allows.
func workAtOnce(t T, h Harness) {
	const total, workers, most = 60, 4, 7
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a")))
	s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", LiveLeases: most})
	ids := make([]string, total)
	for i := range ids {
		ids[i] = fmt.Sprint(i)
	}
	s.send(accepted, workOf(work1, "a", ids...))
	pool := s.db.pool()
	var live, done atomic.Int64
	var seen sync.Map
	var wg sync.WaitGroup
	for n := range workers {
		wg.Go(func() {
			defer failOnPanic(t)
			for done.Load() < total && !t.Failed() && t.Context().Err() == nil {
				all, err := pool(n).ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: work1, Worker: fmt.Sprint("w", n), Max: 3})
				if err != nil && !answered(all, err).isTransient() {
					t.Errorf("claim: %v", err)
				}
				if now := live.Add(int64(len(all))); now > most {
					t.Errorf("%d leases at the same time, and the trigger allows %d", now, most)
				}
				for _, o := range all {
					if _, twice := seen.LoadOrStore(o.ID, true); twice || o.Epoch != 1 {
						t.Errorf("%s was claimed again, in epoch %d", o.IdempotencyID, o.Epoch)
					}
				}
				for _, o := range all {
					// Whoever records it again meanwhile is told that it is known.
					wg.Go(func() {
						defer failOnPanic(t)
						again, err := pool(n).RecordOccurrences(t.Context(), workOf(work1, "a", o.IdempotencyID))
						if err == nil && !again[0].AlreadyRecorded || err != nil && !answered(again, err).isTransient() {
							t.Errorf("record %s again: %+v, %v", o.IdempotencyID, again, err)
						}
					})
					live.Add(-1)
					req := occurrence.CompleteOccurrence{Scope: work1, Lease: o.Lease}
					for t.Context().Err() == nil {
						_, err := pool(n).CompleteOccurrence(t.Context(), req)
						if a := answered(0, err); err == nil || !a.isTransient() {
							break
						}
					}
					done.Add(1)
				}
			}
		})
	}
	wg.Wait()
	jobs, err := s.listJobs(work1, jobIDs(work1, "a", ids...)...)
	completed := slices.DeleteFunc(jobs, func(o occurrence.Occurrence) bool { return o.State != occurrence.Completed })
	if err != nil || len(completed) != total {
		t.Errorf("want %d completed occurrences, got %d, %v", total, len(completed), err)
	}
	if !s.met[needQueueOperations] {
		return
	}
	status, err := s.store.ReadQueue(t.Context(), work1)
	if err != nil || len(status) != 1 || status[0].Counts[occurrence.Completed] != total {
		t.Errorf("want %d completed occurrences, got %+v, %v", total, status, err)
	}
}

// findQueues claims from all queues of an event store, also those that come later.
func findQueues(t T, h Harness) {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a")))
	for i, scope := range []countersign.Scope{shop.Scope(), work1, countersign.Namespace{EventStore: shop.EventStore, Name: "us"}.Scope()} {
		s.send(accepted, workOf(scope, "a", "1"))
		hd := s.store
		if i == 1 {
			hd = s.db.handle() // as after a restart
		}
		all, err := hd.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: shop.EventStore}, Worker: "w", Max: 10})
		if err != nil || len(all) != 1 || all[0].Scope != scope {
			t.Errorf("want the work of %+v, got %+v, %v", scope, all, err)
		}
	}
	all, err := s.store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: "another"}, Worker: "w", Max: 10})
	if err != nil || len(all) > 0 {
		t.Errorf("another event store has no work, got %+v, %v", all, err)
	}
}

// tickSchedules lets two processes look after schedules while hours pass.
func tickSchedules(t T, h Harness) {
	s := newSession(t, h)
	pool := s.db.pool()
	s.send(accepted, registerTriggers(anyPayload("a")))
	set := func(one occurrence.Schedule) {
		t.Helper()
		if err := s.store.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: work1, Schedule: one}); err != nil {
			t.Fatalf("set schedule %s: %v", one.ID, err)
		}
	}
	hourly := occurrence.Schedule{ID: "last", Trigger: "a", Cron: "30 * * * *", Payload: []byte(`{"n": 1}`)}
	set(hourly)
	for _, missed := range []occurrence.Missed{occurrence.MissedSkip, occurrence.MissedAll} {
		other := hourly
		other.ID, other.Missed = string(missed), missed
		set(other)
	}
	want := map[string]int{}
	for _, hours := range []int{0, 1, 3, 1} { // after three hours, ticks were missed
		s.db.clock.pass(time.Duration(hours) * time.Hour)
		if hours > 0 {
			want["last"]++
			want["all"] += hours
		}
		set(hourly) // as at every start
		var wg sync.WaitGroup
		for n := range 4 {
			wg.Go(func() {
				defer failOnPanic(t)
				for t.Context().Err() == nil {
					next, err := pool(n).TickSchedules(t.Context(), work1)
					if err != nil && answered(0, err).isTransient() {
						continue
					}
					if err != nil || next <= 0 || next > time.Hour {
						t.Errorf("tick: the next one comes in %v, %v", next, err)
					}
					return
				}
			})
		}
		wg.Wait()
		got := map[string]int{}
		page, err := s.store.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: work1, Limit: 1000})
		for _, o := range page.Occurrences {
			got[strings.Split(o.IdempotencyID, "/")[1]]++
			if at, timeErr := time.Parse(time.RFC3339, strings.Split(o.IdempotencyID, "/")[2]); timeErr != nil || at.Minute() != 30 || o.Kind != occurrence.Scheduled || string(o.Payload) != string(hourly.Payload) {
				t.Errorf("wrong tick: %+v", o)
			}
		}
		if err != nil || text(got) != text(want) {
			t.Fatalf("after %d hours more: %v ticks, want %v; %v", hours, got, want, err)
		}
	}
	if err := s.store.RemoveSchedule(t.Context(), occurrence.RemoveSchedule{Scope: work1, ID: "last"}); err != nil {
		t.Errorf("remove: %v", err)
	}
	all, err := s.store.ListSchedules(t.Context(), work1)
	if err != nil || len(all) != 2 || all[0].ID != "all" || all[1].Missed != occurrence.MissedSkip || !all[0].Through.Equal(microseconds(s.db.clock.Now())) {
		t.Errorf("want the two other schedules, got %+v, %v", all, err)
	}
	tick := workOf(work1, "a", "schedule/last/2020-01-01T00:30:00Z")
	s.send(malformed, tick) // only a schedule can record it
	tick.Records[0].Kind = occurrence.Scheduled
	s.send(malformed, tick)
}

// recordInTransactions records follow-up work in transactions, some of which are rolled back.
func recordInTransactions(t T, h Harness) {
	s := newSession(t, h)
	scope := countersign.DefaultScope()
	for i, fails := range []error{errBody, nil, nil} {
		err := s.store.backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
			if err := occurrence.RecordFollowUp(ctx, tx, "send", "1", map[string]int{"n": 1}); err != nil {
				return err
			}
			return fails
		})
		if err != fails { //nolint:errorlint // it must come back as it is
			t.Fatalf("transaction %d: %v", i, err)
		}
		if jobs, err := s.listJobs(scope, occurrence.ID(scope, "send", "1")); err != nil || len(jobs) != min(i, 1) {
			t.Errorf("after transaction %d: %+v, %v", i, jobs, err)
		}
		if !s.met[needQueueOperations] {
			continue
		}
		status, err := s.store.ReadQueue(t.Context(), scope)
		if want := min(i, 1); err != nil || len(status) != want || want == 1 && status[0].Counts[occurrence.Waiting] != 1 {
			t.Errorf("after transaction %d: %+v, %v", i, status, err)
		}
	}
	err := s.store.backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
		return occurrence.RecordFollowUp(ctx, tx, "send", "1", "another payload")
	})
	if _, conflict := errors.AsType[*occurrence.IDConflictError](err); !conflict {
		t.Errorf("want an *IDConflictError for another payload, got %v", err)
	}
}
