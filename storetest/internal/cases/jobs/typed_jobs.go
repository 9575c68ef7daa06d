package jobs

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// typedJobCases are about what [occurrence.Job] needs of a store.
var typedJobCases = []suite.Case{
	{Group: "queues", Name: "unique_key_holds_until_the_first_attempt", Needs: []suite.Need{suite.NeedJobs, suite.NeedUniqueKeys}, Run: holdUniqueKey},
	{Group: "queues", Name: "unique_key_finds_its_latest_job", Needs: []suite.Need{suite.NeedJobs, suite.NeedUniqueKeys, suite.NeedKeyFinder}, Run: findByUniqueKey},
	{Group: "queues", Name: "debounced_job_replaces_the_waiting_one", Needs: []suite.Need{suite.NeedJobs, suite.NeedUniqueKeys}, Run: debounceJobs},
	{Group: "queues", Name: "debounced_job_has_a_longest_wait", Needs: []suite.Need{suite.NeedJobs, suite.NeedUniqueKeys}, Run: limitDebouncing},
	{Group: "queues", Name: "overdue_debounced_job_passes_a_backlog", Needs: []suite.Need{suite.NeedJobs, suite.NeedUniqueKeys}, Run: debounceBehindBacklog},
	{Group: "queues", Name: "job_is_read_and_cancelled_by_its_own_id", Needs: []suite.Need{suite.NeedJobs, suite.NeedTransactions}, Run: referToJobs},
	{Group: "queues", Name: "zero_scope_is_the_default_queue", Needs: []suite.Need{suite.NeedJobs}, Run: leaveOutScopes},
	{Group: "queues", Name: "racing_records_share_a_unique_key", Needs: []suite.Need{suite.NeedJobs, suite.NeedUniqueKeys}, Run: raceForUniqueKey},
	{Group: "queues", Name: "duplicate_keeps_the_waiting_job_from_beginning", Needs: []suite.Need{suite.NeedJobs, suite.NeedTransactions, suite.NeedUniqueKeys}, Run: holdJobOfUniqueKey},
	{Group: "queues", Name: "rate_limit_holds_over_all_workers", Needs: []suite.Need{suite.NeedJobs}, Run: limitRate},
	{Group: "queues", Name: "claims_store_what_a_definition_changes", Needs: []suite.Need{suite.NeedJobs}, Run: storeDefinitions},
	{Group: "queues", Name: "quarantined_job_is_given_up_once", Needs: []suite.Need{suite.NeedJobs, suite.NeedGivingUp}, Run: giveUpJobs},
	{Group: "queues", Name: "jobs_wait_as_long_as_asked", Needs: []suite.Need{suite.NeedJobs}, Run: delayJobs},
	{Group: "queues", Name: "wide_integers_are_compared_exactly", Needs: []suite.Need{suite.NeedJobs}, Run: recordWideIntegers},
}

var numberJob = occurrence.Define[int64]("a", occurrence.JobOptions{})

// RecordJob records a typed job in [sample.Queue].
func RecordJob(s *session.Session, payload int64, o occurrence.RecordOptions) occurrence.Recorded {
	s.Helper()
	o.Scope = sample.Queue
	recorded, err := numberJob.Record(s.Context(), s.Store, payload, &o)
	if err != nil {
		s.Fatalf("record %d with %+v: %v", payload, o, err)
	}
	return recorded
}

func readJob(s *session.Session, id string) occurrence.Occurrence {
	s.Helper()
	job, err := s.Store.ReadOccurrence(s.Context(), occurrence.ReadOccurrence{Scope: sample.Queue, ID: id})
	if err != nil {
		s.Fatalf("read job %s: %v", id, err)
	}
	return job
}

// claimDefined claims all jobs of trigger "a" that a worker with this definition can get, and wants so many.
func claimDefined(s *session.Session, d occurrence.Definition, want int, when string) []occurrence.Claimed {
	s.Helper()
	req := occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Max: 100, Triggers: []string{"a"}, Definitions: map[string]occurrence.Definition{"a": d}}
	claimed, err := s.Store.ClaimOccurrences(s.Context(), req)
	if err != nil || len(claimed) != want {
		s.Fatalf("%s: want %d jobs, got %d, %v", when, want, len(claimed), err)
	}
	return claimed
}

func failJob(s *session.Session, req occurrence.FailOccurrence) {
	s.Helper()
	req.Scope = sample.Queue
	if _, err := s.Store.FailOccurrence(s.Context(), req); err != nil {
		s.Fatalf("fail a job: %v", err)
	}
}

func holdUniqueKey(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	keyed := occurrence.RecordOptions{UniqueKey: "user-7"}
	first := RecordJob(s, 1, occurrence.RecordOptions{UniqueKey: keyed.UniqueKey, ID: "first"}) // so pruning keeps its row
	second := RecordJob(s, 2, keyed)
	if first.AlreadyRecorded || !second.AlreadyRecorded || second.ID != first.ID {
		t.Fatalf("want a new job and its duplicate, got %+v and %+v", first, second)
	}
	if other := RecordJob(s, 3, occurrence.RecordOptions{UniqueKey: "user-8", Delay: time.Hour}); other.AlreadyRecorded {
		t.Errorf("a job with another key is a duplicate")
	}
	running := claimDefined(s, occurrence.Definition{}, 1, "of two records with one key")[0]
	if string(running.Payload) != "1" {
		t.Errorf("want the first payload, got %s", running.Payload)
	}
	failJob(s, occurrence.FailOccurrence{Lease: running.Lease})
	third := RecordJob(s, 4, keyed)
	if third.AlreadyRecorded {
		t.Fatalf("a job that has had an attempt still holds its key")
	}

	if !s.CanTest(suite.NeedQueueOperations) {
		return
	}
	// Pruning the first job must leave the key to the third.
	if _, err := s.Store.CancelOccurrence(t.Context(), occurrence.CancelOccurrence{Scope: sample.Queue, ID: first.ID, Operator: "ann"}); err != nil {
		t.Fatalf("cancel: %v", err)
	}
	if _, err := s.Store.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: sample.Queue, State: occurrence.Cancelled}); err != nil {
		t.Fatalf("prune: %v", err)
	}
	if key := readJob(s, first.ID).UniqueKey; key != "" {
		t.Errorf("a pruned job still has the key %q", key)
	}
	if again := RecordJob(s, 5, keyed); again.ID != third.ID {
		t.Errorf("want a duplicate of %s, got %+v", third.ID, again)
	}
}

func debounceJobs(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	orderKey := s.Met.Fit(occurrence.Record{OrderKey: "user-7"}).OrderKey
	debounced := occurrence.RecordOptions{UniqueKey: "user-7", Replace: true, Delay: time.Minute, OrderKey: orderKey}
	first := RecordJob(s, 1, debounced)
	s.DB.Clock.Pass(50 * time.Second)
	record := func(id, payload string) occurrence.Record {
		return occurrence.Record{Trigger: "a", IdempotencyID: id, Payload: []byte(payload), UniqueKey: "user-7", Replace: true, Delay: time.Minute, OrderKey: orderKey}
	}
	batch := occurrence.RecordOccurrences{Scope: sample.Queue, Records: []occurrence.Record{record("2", "2"), record("3", "3"), record("broken", "{")}}
	for range 2 { // as after a lost reply
		all, err := s.Store.RecordOccurrences(t.Context(), batch)
		if err != nil || all[0].Err != nil || all[1].Err != nil || all[2].Err == nil {
			t.Fatalf("record a batch: %+v, %v", all, err)
		}
	}
	if replaced := readJob(s, first.ID); replaced.State != occurrence.Cancelled || string(replaced.Payload) != "1" {
		t.Errorf("want the first job cancelled, with its payload: %+v", replaced)
	}
	s.DB.Clock.Pass(50 * time.Second)
	claimDefined(s, occurrence.Definition{}, 0, "before the last job's time")
	s.DB.Clock.Pass(11 * time.Second)
	running := claimDefined(s, occurrence.Definition{}, 1, "after the last job's time")[0]
	if running.IdempotencyID != "3" {
		t.Errorf("want the last valid job, got %q", running.IdempotencyID)
	}
	RecordJob(s, 4, debounced)
	if state := readJob(s, running.ID).State; state != occurrence.InProgress {
		t.Errorf("a running job was replaced: it is %s", state)
	}
}

func limitDebouncing(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	limited := occurrence.RecordOptions{UniqueKey: "user-7", Replace: true, Delay: time.Minute, MaxDelay: 150 * time.Second}
	first := readJob(s, RecordJob(s, 0, occurrence.RecordOptions{UniqueKey: "user-7", Delay: time.Minute}).ID)
	deadline := first.RecordedAt.Add(limited.MaxDelay)
	for n := range int64(3) {
		s.DB.Clock.Pass(40 * time.Second)
		claimDefined(s, occurrence.Definition{}, 0, "while records keep coming")
		job := readJob(s, RecordJob(s, n+1, limited).ID)
		want := job.RecordedAt.Add(limited.Delay)
		if n == 2 {
			want = deadline
		}
		if !job.DueAt.Equal(want) || !job.NotBefore.Equal(want) || job.Priority != 0 {
			t.Fatalf("replacement %d: want it due at %v, with its own priority: %+v", n+1, want, job)
		}
	}
	s.DB.Clock.Pass(31 * time.Second)
	if running := claimDefined(s, occurrence.Definition{}, 1, "after the longest wait")[0]; string(running.Payload) != "3" {
		t.Errorf("want the last payload, got %s", running.Payload)
	}
	if next := readJob(s, RecordJob(s, 4, limited).ID); next.DueAt.Sub(next.RecordedAt) != limited.Delay {
		t.Errorf("want a new wait after the job has begun: %+v", next)
	}
	limited.UniqueKey = "user-8"
	limited.Delay = time.Hour
	if long := readJob(s, RecordJob(s, 5, limited).ID); long.DueAt.Sub(long.RecordedAt) != limited.MaxDelay {
		t.Errorf("want the limit to hold for the first record too: %+v", long)
	}
}

// debounceBehindBacklog replaces a job faster than a worker gets through the jobs before it.
func debounceBehindBacklog(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	limited := occurrence.RecordOptions{UniqueKey: "user-7", Replace: true, Delay: time.Minute, MaxDelay: 2 * time.Minute}
	RecordJob(s, 1, limited)
	s.DB.Clock.Pass(3 * time.Minute)
	RecordJob(s, 0, occurrence.RecordOptions{})
	RecordJob(s, 2, limited)
	last := RecordJob(s, 3, limited)
	claimed, err := s.Store.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w"})
	if err != nil || len(claimed) != 1 || claimed[0].ID != last.ID {
		t.Fatalf("want the overdue job first, got %+v, %v", claimed, err)
	}
	if priority := readJob(s, last.ID).Priority; priority != 1 {
		t.Errorf("want the priority raised once, got %d", priority)
	}
}

func referToJobs(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	ctx := t.Context()
	RecordJob(s, 7, occurrence.RecordOptions{ID: "mine"})
	ref := numberJob.Ref("mine").In(sample.Queue)
	expect := func(db occurrence.Queue, want occurrence.State, when string) {
		t.Helper()
		if job, err := ref.Read(ctx, db); err != nil || job.State != want || job.Payload != 7 {
			t.Errorf("%s: want the job %s, got %+v, %v", when, want, job, err)
		}
	}
	errRollBack := errors.New("roll back")
	cancelInTx := func(end error) error {
		return s.Store.Backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) error {
			if err := numberJob.Ref("other").In(sample.Queue).Cancel(ctx, tx, ""); !model.Is[*occurrence.UnknownOccurrenceError](err) {
				return fmt.Errorf("cancel an unknown job: %w", err)
			}
			for range 2 {
				if err := ref.Cancel(ctx, tx, "paid"); err != nil {
					return err
				}
			}
			if job, err := ref.Read(ctx, tx); err != nil || job.State != occurrence.Cancelled {
				return fmt.Errorf("the transaction sees the job %s: %w", job.State, err)
			}
			return end
		})
	}
	if err := cancelInTx(errRollBack); !errors.Is(err, errRollBack) {
		t.Fatalf("cancel and roll back: %v", err)
	}
	expect(s.Store, occurrence.Waiting, "after a rollback")
	if err := cancelInTx(nil); err != nil {
		t.Fatalf("cancel and commit: %v", err)
	}
	expect(s.Store, occurrence.Cancelled, "after the commit")
	if !s.CanTest(suite.NeedQueueOperations) {
		return
	}
	if _, err := s.Store.PruneOccurrences(ctx, occurrence.PruneOccurrences{Scope: sample.Queue, State: occurrence.Cancelled}); err != nil {
		t.Fatalf("prune: %v", err)
	}
	if job, err := ref.Read(ctx, s.Store); err != nil || job.HasPayload || job.CancelledBy.Reason != "paid" {
		t.Errorf("want a pruned job with its reason and without its payload, got %+v, %v", job, err)
	}
}

// recordInTx records a job in a transaction, and calls beforeCommit. It goes on while the store is busy.
func recordInTx(ctx context.Context, hd *session.Handle, o occurrence.RecordOptions, beforeCommit func()) (recorded occurrence.Recorded, err error) {
	o.Scope = sample.Queue
	for {
		err = hd.Backend.(store.Transactor).Atomically(ctx, func(ctx context.Context, tx store.Backend) (err error) {
			recorded, err = numberJob.Record(ctx, tx, 0, &o)
			if err == nil {
				beforeCommit()
			}
			return err
		})
		if !errors.Is(err, countersign.ErrRetryable) || ctx.Err() != nil {
			return recorded, err
		}
	}
}

func raceForUniqueKey(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	RecordJob(s, 0, occurrence.RecordOptions{Delay: time.Hour})
	handles := []*session.Handle{s.Store, s.DB.Handle()}
	var racers sync.WaitGroup
	for n := range 8 {
		racers.Go(func() {
			defer suite.FailOnPanic(t)
			o := occurrence.RecordOptions{UniqueKey: fmt.Sprint("key ", n/4), Replace: n/4 == 1}
			var err error
			if hd := handles[n%2]; s.Has.Transactions {
				_, err = recordInTx(t.Context(), hd, o, func() {})
			} else {
				o.Scope = sample.Queue
				_, err = session.RetryUntilDone(t.Context(), func() (occurrence.Recorded, error) { return numberJob.Record(t.Context(), hd, 0, &o) })
			}
			if err != nil {
				t.Errorf("record with %+v: %v", o, err)
			}
		})
	}
	racers.Wait()
	claimDefined(s, occurrence.Definition{}, 2, "after four records with each of two keys")
}

// holdJobOfUniqueKey claims while the transaction of a duplicate is open. The job must not begin before the commit, or its handler
// would miss that transaction's rows for good.
func holdJobOfUniqueKey(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	keyed := occurrence.RecordOptions{UniqueKey: "user-7"}
	RecordJob(s, 1, keyed)
	worker := s.DB.Handle()
	var early []occurrence.Claimed
	recorded, err := recordInTx(t.Context(), s.Store, keyed, func() {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond) // some stores wait for the transaction
		defer cancel()
		claimed, _ := worker.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w"})
		early = append(early, claimed...)
	})
	if err != nil {
		t.Fatalf("record a duplicate: %v", err)
	}
	if len(early) > 0 && recorded.AlreadyRecorded {
		t.Errorf("the job began before its duplicate was committed")
	}
	if len(early) == 0 && !recorded.AlreadyRecorded {
		t.Errorf("the record is no duplicate, although the job has not begun")
	}
}

func limitRate(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	for n := range int64(16) {
		RecordJob(s, n, occurrence.RecordOptions{})
	}
	limit := occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: 100, RateLimit: occurrence.RateLimit{Count: 6, Period: time.Minute, Burst: 3}}
	configure := func(req occurrence.ConfigureTrigger) {
		t.Helper()
		if !model.Offers(s.Met, req) {
			s.DB.Limits.Set(req)
			return
		}
		if settings, err := s.Store.ConfigureTrigger(t.Context(), req); err != nil || settings.RateLimit != req.RateLimit {
			t.Fatalf("configure %+v: %+v, %v", req, settings, err)
		}
	}
	workers := []*session.Handle{s.Store, s.DB.Handle()}
	expect := func(want int, when string) {
		t.Helper()
		got := 0
		for n := range want + 2 {
			claimed, err := workers[n%2].ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Max: 2, Lease: occurrence.MaxLease})
			if err != nil {
				t.Fatalf("%s: %v", when, err)
			}
			got += len(claimed)
		}
		if got != want {
			t.Fatalf("%s: want %d claims, got %d", when, want, got)
		}
	}
	configure(limit)
	expect(3, "at first")
	configure(limit)
	expect(0, "after the same limit was set again")
	s.DB.Clock.Pass(11 * time.Second)
	expect(1, "after a sixth of the period")
	s.DB.Clock.Pass(5 * time.Minute)
	expect(3, "after a long pause")
	configure(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", RateLimit: occurrence.RateLimit{Count: 1, Period: 5 * time.Second}})
	if !s.Met[suite.NeedQueueOperations] {
		expect(0, "in the claim that brings the new rate")
	}
	s.DB.Clock.Pass(6 * time.Second)
	expect(1, "after the rate was raised")
	configure(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", NoRateLimit: true})
	expect(8, "without the limit")
}

func storeDefinitions(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	for n := range int64(12) {
		RecordJob(s, n, occurrence.RecordOptions{})
	}
	expect := func(want occurrence.Settings, when string) {
		t.Helper()
		triggers, err := s.Store.ReadQueue(t.Context(), sample.Queue)
		if err != nil || len(triggers) != 1 || triggers[0].Settings != want {
			t.Fatalf("%s: want the settings %+v, got %+v, %v", when, want, triggers, err)
		}
	}
	defined := occurrence.Definition{LiveLeases: 2, AttemptLimit: 3}
	claimDefined(s, defined, 2, "with the first definition")
	if !s.CanTest(suite.NeedQueueOperations) {
		claimDefined(s, occurrence.Definition{LiveLeases: 5}, 3, "after a change in the code, on a full trigger")
		claimDefined(s, occurrence.Definition{}, 7, "without options")
		return
	}
	expect(occurrence.Settings{LiveLeases: 2, AttemptLimit: 3}, "after the first claim")
	if _, err := s.Store.ConfigureTrigger(t.Context(), occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: 3, AttemptLimit: 7}); err != nil {
		t.Fatalf("configure: %v", err)
	}
	claimDefined(s, defined, 1, "after an operator's change")
	defined.LiveLeases = 5
	claimDefined(s, defined, 2, "after a change in the code, on a full trigger")
	expect(occurrence.Settings{LiveLeases: 5, AttemptLimit: 7}, "after a change in the code")
	claimDefined(s, occurrence.Definition{}, 7, "without options")
	want := occurrence.Settings{LiveLeases: occurrence.Unlimited, AttemptLimit: occurrence.DefaultAttemptLimit}
	triggers, _ := s.Store.ReadQueue(t.Context(), sample.Queue) // expect reports the error
	if len(triggers) == 1 && triggers[0].Settings.LiveLeases == occurrence.DefaultConcurrency {
		t.Logf("a definition without LiveLeases gets a limit of %d, as up to release 0.13: make it occurrence.Unlimited", occurrence.DefaultConcurrency)
		want.LiveLeases = occurrence.DefaultConcurrency
	}
	expect(want, "without options")
}

func giveUpJobs(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	ctx := t.Context()
	RecordJob(s, 0, occurrence.RecordOptions{ID: "before"})
	before := claimDefined(s, occurrence.Definition{}, 1, "without giving up")[0]
	failJob(s, occurrence.FailOccurrence{Lease: before.Lease, Never: true})
	for _, id := range []string{"fails", "crashes", "completes"} {
		RecordJob(s, 0, occurrence.RecordOptions{ID: id})
	}
	defined := occurrence.Definition{AttemptLimit: 1, GivesUp: true}
	running := claimDefined(s, defined, 3, "with giving up")
	for range 2 {
		failJob(s, occurrence.FailOccurrence{Lease: running[0].Lease})
	}
	if readJob(s, running[0].ID).GivenUpAt.IsZero() {
		t.Errorf("a job was quarantined, and not given up in the same transaction")
	}
	if err := running[2].Complete(ctx, s.Store.OccurrenceQueue); err != nil {
		t.Fatalf("complete: %v", err)
	}
	s.DB.Clock.Pass(2 * time.Minute)
	claimDefined(s, defined, 0, "after the last lease has ended")

	name := occurrence.GiveUpTrigger("a")
	compensating, err := s.Store.ClaimOccurrences(ctx, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Max: 10, Definitions: map[string]occurrence.Definition{name: {}}})
	var ids []string
	for _, job := range compensating {
		ids = append(ids, job.Trigger+" "+job.IdempotencyID)
	}
	slices.Sort(ids)
	if want := []string{name + " before", name + " crashes", name + " fails"}; err != nil || !slices.Equal(ids, want) {
		t.Fatalf("want the jobs %q, got %q, %v", want, ids, err)
	}
	if !s.CanTest(suite.NeedQueueOperations) {
		return
	}
	for _, job := range compensating {
		id := occurrence.ID(sample.Queue, "a", job.IdempotencyID)
		cancel := occurrence.CancelOccurrence{Scope: sample.Queue, ID: id, Operator: "ann"}
		if _, err := s.Store.CancelOccurrence(ctx, cancel); !model.Is[*occurrence.GivenUpError](err) {
			t.Errorf("cancel %q while it is compensated for: %v", job.IdempotencyID, err)
		}
		if err := job.Complete(ctx, s.Store.OccurrenceQueue); err != nil {
			t.Fatalf("complete: %v", err)
		}
		if _, err := s.Store.RetryQuarantined(ctx, occurrence.RetryQuarantined(cancel)); !model.Is[*occurrence.GivenUpError](err) {
			t.Errorf("retry %q after it was compensated for: %v", job.IdempotencyID, err)
		}
		if _, err := s.Store.CancelOccurrence(ctx, cancel); err != nil {
			t.Errorf("cancel %q after it was compensated for: %v", job.IdempotencyID, err)
		}
	}
}

func delayJobs(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	id := RecordJob(s, 0, occurrence.RecordOptions{Delay: time.Hour}).ID
	if job := readJob(s, id); job.DueAt.Sub(job.RecordedAt) != time.Hour {
		t.Fatalf("want a delay of an hour by the store's clock: %+v", job)
	}
	expectAfter := func(wait time.Duration, what string) occurrence.Claimed {
		t.Helper()
		s.DB.Clock.Pass(wait - time.Minute)
		claimDefined(s, occurrence.Definition{}, 0, "before the end of "+what)
		s.DB.Clock.Pass(2 * time.Minute)
		return claimDefined(s, occurrence.Definition{}, 1, "after "+what)[0]
	}
	job := expectAfter(time.Hour, "the record's delay")
	failJob(s, occurrence.FailOccurrence{Lease: job.Lease, Delay: 3 * time.Hour})
	job = expectAfter(3*time.Hour, "the failure's delay")
	release := func(job occurrence.Claimed) {
		t.Helper()
		if _, err := s.Store.ReleaseOccurrence(t.Context(), occurrence.ReleaseOccurrence{Scope: sample.Queue, Lease: job.Lease, Until: s.Model.Now().Add(24 * time.Hour)}); err != nil {
			t.Fatalf("release: %v", err)
		}
	}
	release(job)
	job = expectAfter(24*time.Hour, "the release's time")
	if job.Attempt != 2 {
		t.Errorf("want attempt 2, got %d", job.Attempt)
	}
	if !s.CanTest(suite.NeedWaker) {
		return
	}
	waker := s.Store.Backend.(occurrence.Waker)
	wake := occurrence.WakeOccurrence{Scope: sample.Queue, ID: id}
	if _, err := waker.WakeOccurrence(t.Context(), wake); !model.Is[*occurrence.NotWaitingError](err) {
		t.Errorf("wake a running job: %v", err)
	}
	release(job)
	if _, err := waker.WakeOccurrence(t.Context(), wake); err != nil {
		t.Fatalf("wake: %v", err)
	}
	claimDefined(s, occurrence.Definition{}, 1, "after waking")
}

func recordWideIntegers(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	for n, payload := range []int64{math.MaxInt64, math.MinInt64 + 2, 1871234567890123777} {
		o := occurrence.RecordOptions{ID: fmt.Sprint(n), Scope: sample.Queue}
		if got := readJob(s, RecordJob(s, payload, o).ID).Payload; string(got) != fmt.Sprint(payload) {
			t.Errorf("want the payload %d, got %s", payload, got)
		}
		if _, err := numberJob.Record(t.Context(), s.Store, payload-1, &o); !model.Is[*occurrence.IDConflictError](err) {
			t.Errorf("record %d under the id of %d: %v", payload-1, payload, err)
		}
	}
	if all, err := s.Store.RecordOccurrences(t.Context(), occurrence.RecordOccurrences{Scope: sample.Queue}); err != nil || len(all) > 0 {
		t.Errorf("an empty batch: %+v, %v", all, err)
	}
}

// soughtKey is the key that [findByUniqueKey] follows from job to job.
var soughtKey = occurrence.FindUniqueKey{Scope: sample.Queue, Trigger: "a", UniqueKey: "user-7"}

// expectFound wants the job with an idempotency id, or no job if that is empty.
func expectFound(s *session.Session, req occurrence.FindUniqueKey, want, when string) {
	s.Helper()
	got, err := s.Store.Backend.(occurrence.KeyFinder).FindUniqueKey(s.Context(), req)
	switch {
	case want == "" && !model.Is[*occurrence.UnknownOccurrenceError](err):
		s.Errorf("%s: want an UnknownOccurrenceError, got %q, %v", when, got, err)
	case want != "" && (got != want || err != nil):
		s.Errorf("%s: want job %q, got %q, %v", when, want, got, err)
	}
}

func findByUniqueKey(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	key := soughtKey.UniqueKey
	expectFound(s, soughtKey, "", "in an empty store")
	RecordJob(s, 1, occurrence.RecordOptions{UniqueKey: key, ID: "first"})
	RecordJob(s, 2, occurrence.RecordOptions{UniqueKey: key, ID: "duplicate"})
	expectFound(s, soughtKey, "first", "after a duplicate")
	expectFound(s, occurrence.FindUniqueKey{Trigger: "a", UniqueKey: key}, "", "in another queue")
	expectFound(s, occurrence.FindUniqueKey{Scope: sample.Queue, Trigger: "b", UniqueKey: key}, "", "of another kind")
	expectFound(s, occurrence.FindUniqueKey{Scope: sample.Queue, Trigger: "a", UniqueKey: "user-"}, "", "by a prefix")

	RecordJob(s, 3, occurrence.RecordOptions{UniqueKey: key, ID: "replacement", Replace: true})
	expectFound(s, soughtKey, "replacement", "after a replacement")
	running := claimDefined(s, occurrence.Definition{}, 1, "after a replacement")
	expectFound(s, soughtKey, "replacement", "while the job runs")
	RecordJob(s, 4, occurrence.RecordOptions{UniqueKey: key, ID: "next"})
	expectFound(s, soughtKey, "next", "while an earlier job runs")
	for _, job := range append(running, claimDefined(s, occurrence.Definition{}, 1, "after the key was reused")...) {
		if _, err := s.Store.CompleteOccurrence(t.Context(), occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: job.Lease}); err != nil {
			t.Fatalf("complete: %v", err)
		}
	}
	expectFound(s, soughtKey, "next", "after the job has completed")

	if s.CanTest(suite.NeedQueueOperations) {
		prune := func(state occurrence.State) {
			if _, err := s.Store.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: sample.Queue, State: state}); err != nil {
				t.Fatalf("prune: %v", err)
			}
		}
		prune(occurrence.Cancelled)
		expectFound(s, soughtKey, "next", "after an earlier job was pruned")
		prune(occurrence.Completed)
		expectFound(s, soughtKey, "", "after the job was pruned")
	}
	if s.CanTest(suite.NeedTransactions) {
		findInTransaction(s)
	}
}

func findInTransaction(s *session.Session) {
	const id = "uncommitted"
	err := s.Store.Backend.(store.Transactor).Atomically(s.Context(), func(ctx context.Context, tx store.Backend) error {
		o := occurrence.RecordOptions{Scope: sample.Queue, UniqueKey: soughtKey.UniqueKey, ID: id}
		if _, err := numberJob.Record(ctx, tx, 5, &o); err != nil {
			return err
		}
		finder, ok := tx.(occurrence.KeyFinder)
		if !ok { // a transaction need not have the optional interfaces of its backend
			return nil
		}
		got, err := finder.FindUniqueKey(ctx, soughtKey)
		if err == nil && got != id {
			s.Errorf("want the job of the same transaction, got %q", got)
		}
		return err
	})
	if err != nil {
		s.Fatalf("record and find a job in a transaction: %v", err)
	}
	expectFound(s, soughtKey, id, "after the commit")
}
