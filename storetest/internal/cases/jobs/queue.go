package jobs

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
	"github.com/countersign/countersign/storetest/internal/deep"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
	"github.com/countersign/countersign/trigger"
)

// Cases are about the work queue.
var Cases = append([]suite.Case{
	{Group: "queues", Name: "pages_have_everything_once", Needs: []suite.Need{suite.NeedQueues}, Run: pageThroughWork},
	{Group: "queues", Name: "much_delayed_work_keeps_its_order", Needs: []suite.Need{suite.NeedJobs}, Run: claimDelayed},
	{Group: "queues", Name: "each_claim_takes_the_next_due_job", Needs: []suite.Need{suite.NeedJobs}, Run: claimOneByOne},
	{Group: "queues", Name: "backlog_of_an_order_key_holds_up_no_others", Needs: []suite.Need{suite.NeedJobs, suite.NeedOrderKeys}, Run: claimBehindOrderKey},
	{Group: "queues", Name: "startup_and_shutdown_are_recorded_once", Needs: []suite.Need{suite.NeedJobs}, Run: recordLifecycle},
	{Group: "queues", Name: "records_see_the_revisions_of_other_processes", Needs: []suite.Need{suite.NeedJobs}, Run: recordAfterRevision},
	{Group: "queues", Name: "waiting_workers_are_woken", Needs: []suite.Need{suite.NeedJobs}, Run: waitForWork},
	{Group: "queues", Name: "observers_see_each_change", Needs: []suite.Need{suite.NeedQueues}, Run: observeWork},
	{Group: "queues", Name: "work_has_one_worker_at_a_time", Needs: []suite.Need{suite.NeedJobs}, Run: workAtOnce},
	{Group: "queues", Name: "worker_of_an_event_store_finds_every_queue", Needs: []suite.Need{suite.NeedJobs}, Run: findQueues},
	{Group: "queues", Name: "schedules_record_each_tick_once", Needs: []suite.Need{suite.NeedQueues, suite.NeedSchedules}, Run: tickSchedules},
	{Group: "queues", Name: "follow_up_work_commits_with_its_transaction", Needs: []suite.Need{suite.NeedJobs, suite.NeedTransactions}, Run: recordInTransactions},
}, slices.Concat(jobCases, typedJobCases, endingCases, backlogCases, snapshotCases, featureCases)...)

// pageThroughWork lists a queue in small pages. A page also ends when it has enough bytes.
func pageThroughWork(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a"), sample.AnyPayload("b")))
	var want []string
	for i := range 50 {
		r := sample.WorkOf(sample.Queue, string(rune('a'+i%2)), fmt.Sprint(i))
		if i%5 == 4 {
			r.Records[0].NotBefore = s.Model.Now().Add(time.Duration(100-i) * time.Second)
		}
		s.Send(model.Accepted, r)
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
		for req := (occurrence.ListOccurrences{Scope: sample.Queue, State: []occurrence.State{occurrence.Waiting, ""}[limit/50], Limit: limit % 50}); ; {
			page, err := s.Store.ListOccurrences(t.Context(), req)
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
	large := sample.WorkOf(sample.Shop.Scope(), "a", "1", "2", "3", "4", "5", "6", "7", "8", "9", "10")
	for i := range large.Records {
		large.Records[i].Payload = []byte(`"` + strings.Repeat("x", occurrence.MaxPayloadBytes-2) + `"`)
	}
	if _, err := s.Store.RecordOccurrences(t.Context(), large); err != nil {
		t.Fatalf("record: %v", err)
	}
	page, err := s.Store.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: large.Scope, State: occurrence.Waiting})
	if n := len(page.Occurrences); err != nil || n < 5 || n == len(large.Records) || page.Next == "" {
		t.Errorf("a page of large occurrences must end after about %d bytes, and say where the next one begins; it has %d of %d; %v", occurrence.MaxPageBytes, n, len(large.Records), err)
	}
	s.CompareAll()
}

// claimDelayed claims when much delayed work has become due. What is urgent comes first, although it was due last.
func claimDelayed(t suite.T, h suite.Harness) {
	const total = 130
	s := session.New(t, h)
	r := occurrence.RecordOccurrences{Scope: sample.Queue}
	for i := range total {
		r.Records = append(r.Records, sample.WorkOf(sample.Queue, "a", fmt.Sprint(i)).Records...)
		r.Records[i].NotBefore = s.Model.Now().Add(time.Duration(i+1) * time.Second)
	}
	r.Records[total-1].Priority = 1
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	s.Send(model.Accepted, r)
	s.DB.Clock.Pass(time.Hour)
	claimed, err := s.Store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w"})
	if want := r.Records[total-1].IdempotencyID; err != nil || len(claimed) != 1 || claimed[0].IdempotencyID != want {
		t.Errorf("want %q, got %+v, %v", want, claimed, err)
	}
}

// claimBehindOrderKey claims a job that was recorded behind many with one order key. It comes
// before the later jobs of another trigger, although these could fill the claim.
func claimBehindOrderKey(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a"), sample.AnyPayload("b")))
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: 5})
	r := occurrence.RecordOccurrences{Scope: sample.Queue}
	for i := range 130 {
		r.Records = append(r.Records, occurrence.Record{Trigger: "a", IdempotencyID: fmt.Sprint(i), Payload: []byte("1"), OrderKey: "k"})
	}
	s.Send(model.Accepted, r)
	s.Send(model.Accepted, sample.WorkOf(sample.Queue, "a", "behind"))
	s.Send(model.Accepted, sample.WorkOf(sample.Queue, "b", "later"))
	s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Max: 2})
	s.CompareAll()
}

// recordLifecycle records twice that a process starts and stops. Another process finds each once.
func recordLifecycle(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	client := occurrence.NewClient(s.Store, sample.Queue)
	var ids []string
	for _, again := range []bool{false, true} {
		up, upErr := client.RecordStartup(t.Context(), "a", "process", nil)
		down, downErr := client.RecordShutdown(t.Context(), "a", "process", nil)
		if err := errors.Join(upErr, downErr); err != nil || up.AlreadyRecorded != again || down.AlreadyRecorded != again {
			t.Fatalf("want AlreadyRecorded %t, got %+v, %+v, %v", again, up, down, err)
		}
		ids = append(ids, up.ID, down.ID)
	}
	s.Store = s.DB.Handle()
	if all, err := s.ListJobs(sample.Queue, ids...); err != nil || len(all) != 2 || all[0].Kind != occurrence.Startup || all[1].Kind != occurrence.Shutdown {
		t.Errorf("want a startup and a shutdown, got %+v, %v", all, err)
	}
}

// recordAfterRevision lets another process change a trigger's schema, as a deployment does. A store that caches
// compiled schemas must notice that with the next record.
func recordAfterRevision(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	recorder, deployer := s.Store, s.DB.Handle()
	for i, schema := range []string{`{"type":"integer"}`, `{"type":"string"}`, `true`} {
		s.Store = deployer
		s.Send(model.Accepted, sample.RegisterTriggers(trigger.Trigger{ID: "a", Schema: []byte(schema)}))
		s.Store = recorder
		jobs := sample.WorkOf(sample.Queue, "a", fmt.Sprint("integer ", i), fmt.Sprint("string ", i))
		jobs.Records[0].Payload, jobs.Records[1].Payload = []byte(`1`), []byte(`"one"`)
		s.Exchange(jobs)
	}
	s.CompareAll()
}

// waitForWork claims before there is anything to claim. The worker gets the work as soon as it is recorded,
// also by another process, and when it is due.
func waitForWork(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	other := s.DB.Handle()
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	const wait = 40 * time.Millisecond
	asked := time.Now()
	s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Wait: wait})
	if waited := time.Since(asked); waited < wait/2 {
		t.Fatalf("a claim with a Wait of %v has found nothing, and returned after %v. An idle worker would claim without a pause", wait, waited)
	}
	stopping, stop := context.WithTimeout(t.Context(), wait)
	defer stop()
	long := occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Wait: suite.Patience(t)}
	asked = time.Now()
	if got := session.Ask(stopping, s.Store, long); time.Since(asked) >= long.Wait {
		s.Failf(long, "want the claim to end with its context, got %s after its whole Wait. A worker could not stop", got)
	}
	for i, hd := range []*session.Handle{s.Store, other, other} {
		r := sample.WorkOf(sample.Queue, "a", fmt.Sprint(i))
		// The last one is delayed. A worker that looks before the clock is moved waits that long in real time.
		r.Records[0].NotBefore = s.Model.Now().Add(time.Duration(i/2) * 100 * time.Millisecond)
		type result struct {
			all []occurrence.Claimed
			err error
		}
		got := make(chan result, 1)
		began := time.Now()
		go func() {
			defer suite.FailOnPanic(t)
			all, err := hd.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Wait: suite.Patience(t)})
			got <- result{all, err}
		}()
		s.Send(model.Accepted, r)
		s.DB.Clock.Pass(time.Minute)
		g := <-got
		if g.err != nil || len(g.all) != 1 || g.all[0].IdempotencyID != fmt.Sprint(i) || time.Since(began) >= suite.Patience(t) {
			t.Fatalf("work %d: claimed %+v after %v; %v", i, g.all, time.Since(began), g.err)
		}
		if _, err := s.Store.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: g.all[0].Lease}); err != nil {
			t.Fatalf("complete: %v", err)
		}
	}
}

// observeWork observes a queue while another process records delayed work, and until that is due.
func observeWork(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	r := sample.WorkOf(sample.Queue, "a", "1")
	r.Records[0].NotBefore = s.Model.Now().Add(time.Minute)
	const recorded, due = 1, 2
	state, tries := 0, 0
	for seen, err := range s.Store.ObserveOccurrences(t.Context(), occurrence.ObserveOccurrences{Scope: sample.Queue}) {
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
			if _, err := s.DB.Handle().RecordOccurrences(t.Context(), r); err != nil {
				t.Fatalf("record: %v", err)
			}
		case now == recorded:
			s.DB.Clock.Pass(2 * time.Minute)
		case now == due:
			return
		}
		state++
	}
	t.Errorf("the snapshots have ended after step %d", state)
}

// workAtOnce lets several workers claim and complete everything. No piece has two workers, and a trigger
// never has more leases than it allows.
func workAtOnce(t suite.T, h suite.Harness) {
	const total, workers, most = 60, 4, 7
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: most})
	ids := make([]string, total)
	for i := range ids {
		ids[i] = fmt.Sprint(i)
	}
	s.Send(model.Accepted, sample.WorkOf(sample.Queue, "a", ids...))
	pool := s.DB.Pool()
	var live, done atomic.Int64
	var seen sync.Map
	var wg sync.WaitGroup
	for n := range workers {
		wg.Go(func() {
			defer suite.FailOnPanic(t)
			for done.Load() < total && !t.Failed() && t.Context().Err() == nil {
				all, err := pool(n).ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: fmt.Sprint("w", n), Max: 3})
				if err != nil && !model.Answered(all, err).IsTransient() {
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
						defer suite.FailOnPanic(t)
						again, err := pool(n).RecordOccurrences(t.Context(), sample.WorkOf(sample.Queue, "a", o.IdempotencyID))
						if err == nil && !again[0].AlreadyRecorded || err != nil && !model.Answered(again, err).IsTransient() {
							t.Errorf("record %s again: %+v, %v", o.IdempotencyID, again, err)
						}
					})
					live.Add(-1)
					req := occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: o.Lease}
					for t.Context().Err() == nil {
						_, err := pool(n).CompleteOccurrence(t.Context(), req)
						if a := model.Answered(0, err); err == nil || !a.IsTransient() {
							break
						}
					}
					done.Add(1)
				}
			}
		})
	}
	wg.Wait()
	jobs, err := s.ListJobs(sample.Queue, session.JobIDs(sample.Queue, "a", ids...)...)
	completed := slices.DeleteFunc(jobs, func(o occurrence.Occurrence) bool { return o.State != occurrence.Completed })
	if err != nil || len(completed) != total {
		t.Errorf("want %d completed occurrences, got %d, %v", total, len(completed), err)
	}
	if !s.Met[suite.NeedQueueOperations] {
		return
	}
	status, err := s.Store.ReadQueue(t.Context(), sample.Queue)
	if err != nil || len(status) != 1 || status[0].Counts[occurrence.Completed] != total {
		t.Errorf("want %d completed occurrences, got %+v, %v", total, status, err)
	}
}

// findQueues claims from all queues of an event store, also those that come later.
func findQueues(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	for i, scope := range []countersign.Scope{sample.Shop.Scope(), sample.Queue, countersign.Namespace{EventStore: sample.Shop.EventStore, Name: "us"}.Scope()} {
		s.Send(model.Accepted, sample.WorkOf(scope, "a", "1"))
		hd := s.Store
		if i == 1 {
			hd = s.DB.Handle() // as after a restart
		}
		all, err := hd.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: sample.Shop.EventStore}, Worker: "w", Max: 10})
		if err != nil || len(all) != 1 || all[0].Scope != scope {
			t.Errorf("want the work of %+v, got %+v, %v", scope, all, err)
		}
	}
	all, err := s.Store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: countersign.Scope{EventStore: "another"}, Worker: "w", Max: 10})
	if err != nil || len(all) > 0 {
		t.Errorf("another event store has no work, got %+v, %v", all, err)
	}
}

// tickSchedules lets two processes look after schedules while hours pass.
func tickSchedules(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	pool := s.DB.Pool()
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	set := func(one occurrence.Schedule) {
		t.Helper()
		if err := s.Store.SetSchedule(t.Context(), occurrence.SetSchedule{Scope: sample.Queue, Schedule: one}); err != nil {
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
		s.DB.Clock.Pass(time.Duration(hours) * time.Hour)
		if hours > 0 {
			want["last"]++
			want["all"] += hours
		}
		set(hourly) // as at every start
		var wg sync.WaitGroup
		for n := range 4 {
			wg.Go(func() {
				defer suite.FailOnPanic(t)
				for t.Context().Err() == nil {
					next, err := pool(n).TickSchedules(t.Context(), sample.Queue)
					if err != nil && model.Answered(0, err).IsTransient() {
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
		page, err := s.Store.ListOccurrences(t.Context(), occurrence.ListOccurrences{Scope: sample.Queue, Limit: 1000})
		for _, o := range page.Occurrences {
			got[strings.Split(o.IdempotencyID, "/")[1]]++
			if at, timeErr := time.Parse(time.RFC3339, strings.Split(o.IdempotencyID, "/")[2]); timeErr != nil || at.Minute() != 30 || o.Kind != occurrence.Scheduled || string(o.Payload) != string(hourly.Payload) {
				t.Errorf("wrong tick: %+v", o)
			}
		}
		if err != nil || deep.Text(got) != deep.Text(want) {
			t.Fatalf("after %d hours more: %v ticks, want %v; %v", hours, got, want, err)
		}
	}
	if err := s.Store.RemoveSchedule(t.Context(), occurrence.RemoveSchedule{Scope: sample.Queue, ID: "last"}); err != nil {
		t.Errorf("remove: %v", err)
	}
	all, err := s.Store.ListSchedules(t.Context(), sample.Queue)
	if err != nil || len(all) != 2 || all[0].ID != "all" || all[1].Missed != occurrence.MissedSkip || !all[0].Through.Equal(model.Microseconds(s.DB.Clock.Now())) {
		t.Errorf("want the two other schedules, got %+v, %v", all, err)
	}
	tick := sample.WorkOf(sample.Queue, "a", "schedule/last/2020-01-01T00:30:00Z")
	s.Send(model.Malformed, tick) // only a schedule can record it
	tick.Records[0].Kind = occurrence.Scheduled
	s.Send(model.Malformed, tick)
}

// recordInTransactions records follow-up work in transactions, some of which are rolled back.
func recordInTransactions(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	scope := countersign.DefaultScope()
	for i, fails := range []error{model.ErrBody, nil, nil} {
		err := s.Store.Backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
			if err := occurrence.RecordFollowUp(ctx, tx, "send", "1", map[string]int{"n": 1}); err != nil {
				return err
			}
			return fails
		})
		if err != fails { //nolint:errorlint // it must come back as it is
			t.Fatalf("transaction %d: %v", i, err)
		}
		if jobs, err := s.ListJobs(scope, occurrence.ID(scope, "send", "1")); err != nil || len(jobs) != min(i, 1) {
			t.Errorf("after transaction %d: %+v, %v", i, jobs, err)
		}
		if !s.Met[suite.NeedQueueOperations] {
			continue
		}
		status, err := s.Store.ReadQueue(t.Context(), scope)
		if want := min(i, 1); err != nil || len(status) != want || want == 1 && status[0].Counts[occurrence.Waiting] != 1 {
			t.Errorf("after transaction %d: %+v, %v", i, status, err)
		}
	}
	err := s.Store.Backend.(store.Transactor).Atomically(t.Context(), func(ctx context.Context, tx store.Backend) error {
		return occurrence.RecordFollowUp(ctx, tx, "send", "1", "another payload")
	})
	if _, conflict := errors.AsType[*occurrence.IDConflictError](err); !conflict {
		t.Errorf("want an *IDConflictError for another payload, got %v", err)
	}
}

// leaveOutScopes takes a job through all requests, and names no scope in any of them.
func leaveOutScopes(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	ctx := t.Context()
	var zero countersign.Scope
	canOperate := s.CanTest(suite.NeedQueueOperations)
	id := occurrence.ID(countersign.DefaultScope(), "a", "1")
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("a request without a scope: %v", err)
		}
	}
	expect := func(want occurrence.State) {
		t.Helper()
		job, err := s.Store.ReadOccurrence(ctx, occurrence.ReadOccurrence{ID: occurrence.ID(zero, "a", "1")})
		if err != nil || job.State != want || job.ID != id || job.Scope != countersign.DefaultScope() {
			t.Fatalf("want the job %s in the default queue, for which the zero scope stands; got the error %v and %+v", want, err, job)
		}
		if !canOperate {
			return
		}
		page, err := s.Store.ListOccurrences(ctx, occurrence.ListOccurrences{State: want})
		if err != nil || len(page.Occurrences) != 1 || page.Occurrences[0].Scope != job.Scope {
			t.Fatalf("list the jobs that are %s: %+v, %v", want, page, err)
		}
	}
	claim := func() occurrence.Lease {
		t.Helper()
		claimed, err := s.Store.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Worker: "w", Max: 10})
		if err != nil || len(claimed) != 1 || claimed[0].Scope != countersign.DefaultScope() {
			t.Fatalf("want the job of the default queue, got %+v, %v", claimed, err)
		}
		return claimed[0].Lease
	}

	must(s.Store.RegisterTriggers(ctx, trigger.RegisterTriggers{Triggers: []trigger.Trigger{sample.AnyPayload("a")}}))
	if all, err := s.Store.ReadTriggers(ctx, trigger.ReadTriggers{}); err != nil || len(all) != 1 {
		t.Fatalf("read the triggers: %+v, %v", all, err)
	}
	if canOperate {
		must(s.Store.ConfigureTrigger(ctx, occurrence.ConfigureTrigger{Trigger: "a", LiveLeases: 3}))
	}
	records := []occurrence.Record{{Trigger: "a", IdempotencyID: "1", Payload: []byte("1")}}
	must(s.Store.RecordOccurrences(ctx, occurrence.RecordOccurrences{Records: records}))
	neighbour := countersign.Application(countersign.DefaultScope().EventStore) // no request may reach it
	must(s.Store.RecordOccurrences(ctx, occurrence.RecordOccurrences{Scope: neighbour, Records: records}))
	expect(occurrence.Waiting)
	if canOperate {
		if all, err := s.Store.ReadQueue(ctx, zero); err != nil || len(all) != 1 || all[0].Settings.LiveLeases != 3 {
			t.Fatalf("read the queue: %+v, %v", all, err)
		}
		for snapshot, err := range s.Store.ObserveOccurrences(ctx, occurrence.ObserveOccurrences{}) {
			if err != nil || len(snapshot.Occurrences) != 1 {
				t.Fatalf("observe the queue: %+v, %v", snapshot, err)
			}
			break
		}
	}

	must(s.Store.RenewLease(ctx, occurrence.RenewLease{Lease: claim()}))
	if !canOperate {
		s.DB.Clock.Pass(occurrence.MaxLease)
	} else if count, err := s.Store.ExpireWorker(ctx, occurrence.ExpireWorker{Worker: "w"}); err != nil || count != 1 {
		t.Fatalf("expire the worker: %d, %v", count, err)
	}
	must(s.Store.ReleaseOccurrence(ctx, occurrence.ReleaseOccurrence{Lease: claim()}))
	if waker, ok := s.Store.Backend.(occurrence.Waker); ok {
		must(waker.WakeOccurrence(ctx, occurrence.WakeOccurrence{ID: id}))
	}
	if canOperate {
		must(s.Store.FailOccurrence(ctx, occurrence.FailOccurrence{Lease: claim(), Never: true}))
		expect(occurrence.Quarantined)
		must(s.Store.RetryQuarantined(ctx, occurrence.RetryQuarantined{ID: id, Operator: "ann"}))
	}
	must(s.Store.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Lease: claim()}))
	expect(occurrence.Completed)
	if canOperate {
		if _, err := s.Store.CancelOccurrence(ctx, occurrence.CancelOccurrence{ID: id, Operator: "ann"}); !model.Is[*occurrence.FinishedError](err) {
			t.Errorf("cancel the completed job: %v", err)
		}
		if count, err := s.Store.PruneOccurrences(ctx, occurrence.PruneOccurrences{State: occurrence.Completed}); err != nil || count != 1 {
			t.Errorf("prune: %d, %v", count, err)
		}
	}
	if eraser, ok := s.Store.Backend.(occurrence.Eraser); ok {
		must(eraser.EraseOccurrence(ctx, occurrence.EraseOccurrence{ID: id, Operator: "ann"}))
	}

	if !s.CanTest(suite.NeedSchedules) {
		return
	}
	s.MustSchedule(occurrence.Schedule{ID: "s", Trigger: "a", Cron: "@every 1h"})
	s.DB.Clock.Pass(time.Hour)
	must(s.Store.TickSchedules(ctx, zero))
	claim()
}
