package jobs

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

var needsKeysUntilEnded = []suite.Need{suite.NeedJobs, suite.NeedUniqueKeys, suite.NeedKeysUntilEnded}

// endingCases are about what the end of a job changes for other jobs.
var endingCases = []suite.Case{
	{Group: "queues", Name: "unique_key_can_hold_until_its_job_has_ended", Needs: needsKeysUntilEnded, Run: holdKeyUntilEnded},
	{Group: "queues", Name: "racing_records_leave_one_job_unfinished", Needs: needsKeysUntilEnded, Run: raceUntilEnded},
	{Group: "queues", Name: "compensation_can_close_its_job", Needs: []suite.Need{suite.NeedJobs, suite.NeedGivingUp, suite.NeedClosingGivenUp}, Run: closeGivenUpJobs},
}

func holdKeyUntilEnded(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	keyed := occurrence.RecordOptions{UniqueKey: "user-7", UntilEnded: true}
	for _, ending := range []struct {
		name    string
		request func(occurrence.Lease) any
	}{
		{"completion", func(l occurrence.Lease) any { return occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: l} }},
		{"quarantine", func(l occurrence.Lease) any {
			return occurrence.FailOccurrence{Scope: sample.Queue, Lease: l, Never: true}
		}},
		{"discard", func(l occurrence.Lease) any {
			return occurrence.FailOccurrence{Scope: sample.Queue, Lease: l, Never: true, Discard: true}
		}},
	} {
		first := RecordJob(s, 1, keyed)
		expectDuplicate := func(when string) {
			t.Helper()
			if again := RecordJob(s, 2, keyed); !again.AlreadyRecorded || again.ID != first.ID {
				t.Fatalf("while the job %s: want a duplicate of %s, got %+v", when, first.ID, again)
			}
		}
		expectDuplicate("waits")
		running := claimDefined(s, occurrence.Definition{}, 1, "before the "+ending.name)[0]
		expectDuplicate("runs")
		failJob(s, occurrence.FailOccurrence{Lease: running.Lease, Delay: time.Minute})
		expectDuplicate("waits for its retry")
		s.DB.Clock.Pass(time.Minute)
		running = claimDefined(s, occurrence.Definition{}, 1, "when the retry is due")[0]
		if a := session.Ask(t.Context(), s.Store, ending.request(running.Lease)); a.Err != nil {
			t.Fatalf("%s: %v", ending.name, a.Err)
		}
		if next := RecordJob(s, 3, keyed); next.AlreadyRecorded {
			t.Fatalf("the key is still taken after the %s of its job", ending.name)
		}
	}
}

// keyBooks know which jobs are certainly unfinished: their record has returned, and nobody has begun to complete them.
type keyBooks struct {
	mu         sync.Mutex
	unfinished map[string]string // the id for each key
	isEnding   map[string]bool   // by id
}

func (b *keyBooks) noteNew(key, id string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isEnding[id] {
		return nil
	}
	if other := b.unfinished[key]; other != "" && !b.isEnding[other] {
		return fmt.Errorf("the jobs %s and %s are both unfinished, and have the key %q", other, id, key)
	}
	b.unfinished[key] = id
	return nil
}

func (b *keyBooks) noteEnding(id string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.isEnding[id] = true
}

// raceUntilEnded lets callers with a handle each record two keys, while they claim, fail and complete these jobs.
func raceUntilEnded(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	RecordJob(s, 0, occurrence.RecordOptions{Delay: time.Hour})
	books := &keyBooks{unfinished: map[string]string{}, isEnding: map[string]bool{}}
	var racers sync.WaitGroup
	for seed := range uint64(4) {
		r := keyRacer{s: s, db: s.DB.Handle(), books: books, random: rand.New(rand.NewPCG(seed, 0))} //nolint:gosec // it must be repeatable
		racers.Go(func() {
			defer suite.FailOnPanic(t)
			for range 15 {
				if err := r.round(); err != nil {
					t.Errorf("the caller with seed %d: %v", seed, err)
					return
				}
			}
		})
	}
	racers.Wait()
	if len(books.isEnding) == 0 {
		t.Errorf("no job was completed")
	}
}

// A keyRacer is one caller of [raceUntilEnded].
type keyRacer struct {
	s      *session.Session
	db     *session.Handle
	books  *keyBooks
	random *rand.Rand
}

// round records before and after a claim, and then settles what it has claimed.
func (r keyRacer) round() error {
	ctx := r.s.Context()
	if err := r.record(); err != nil {
		return err
	}
	claim := occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Definitions: map[string]occurrence.Definition{"a": {AttemptLimit: 100, LiveLeases: 4}}}
	claimed, err := session.RetryUntilDone(ctx, func() ([]occurrence.Claimed, error) { return r.db.ClaimOccurrences(ctx, claim) })
	if err = errors.Join(err, r.record()); err != nil || len(claimed) == 0 {
		return err
	}
	job := claimed[0]
	fails := r.random.IntN(2) == 0
	_, err = session.RetryUntilDone(ctx, func() (occurrence.Settled, error) {
		if fails {
			return r.db.FailOccurrence(ctx, occurrence.FailOccurrence{Scope: sample.Queue, Lease: job.Lease, Delay: time.Millisecond})
		}
		r.books.noteEnding(job.ID)
		return r.db.CompleteOccurrence(ctx, occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: job.Lease})
	})
	r.s.DB.Clock.Pass(time.Millisecond)
	return err
}

func (r keyRacer) record() error {
	ctx := r.s.Context()
	o := occurrence.RecordOptions{Scope: sample.Queue, UniqueKey: fmt.Sprint("key ", r.random.IntN(2)), UntilEnded: true}
	recorded, err := session.RetryUntilDone(ctx, func() (occurrence.Recorded, error) { return numberJob.Record(ctx, r.db, 0, &o) })
	if err != nil || recorded.AlreadyRecorded {
		return err
	}
	return r.books.noteNew(o.UniqueKey, recorded.ID)
}

func closeGivenUpJobs(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	givesUp := occurrence.Definition{GivesUp: true}
	claim := occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Triggers: []string{occurrence.GiveUpTrigger("a")}, Definitions: map[string]occurrence.Definition{"a": givesUp}}
	for _, want := range []occurrence.State{occurrence.Quarantined, occurrence.Cancelled} {
		id := RecordJob(s, 1, occurrence.RecordOptions{}).ID
		failJob(s, occurrence.FailOccurrence{Lease: claimDefined(s, givesUp, 1, "of a new job")[0].Lease, Error: "it fails", Never: true})
		claimed, err := s.Store.ClaimOccurrences(t.Context(), claim)
		if err != nil || len(claimed) != 1 {
			t.Fatalf("want one compensation, got %d, %v", len(claimed), err)
		}
		req := occurrence.CompleteOccurrence{Scope: sample.Queue, Lease: claimed[0].Lease, ClosesGivenUp: want == occurrence.Cancelled}
		stale := req
		stale.Lease.Epoch++
		if _, err := s.Store.CompleteOccurrence(t.Context(), stale); err == nil || readJob(s, id).State != occurrence.Quarantined {
			t.Fatalf("a completion without the lease must be refused, and close nothing; got the error %v", err)
		}
		for _, isRepeated := range []bool{false, true} {
			settled, err := s.Store.CompleteOccurrence(t.Context(), req)
			if job := readJob(s, id); err != nil || settled.Already != isRepeated || job.State != want || job.LastError != "it fails" {
				t.Fatalf("after %+v: want the job %s with its last error, got %+v, %+v, %v", req, want, job, settled, err)
			}
		}
	}
}

// ProgressCases are about the place that a job keeps or frees when it fails.
var ProgressCases = []suite.Case{
	{Group: "queues", Name: "held_job_counts_nothing_and_keeps_its_key", Needs: []suite.Need{suite.NeedJobs}, Run: holdJob},
	{Group: "queues", Name: "discarded_job_ends_and_frees_its_key", Needs: []suite.Need{suite.NeedJobs}, Run: discardJob},
	{Group: "queues", Name: "compensation_keeps_its_order_key", Needs: []suite.Need{suite.NeedJobs, suite.NeedOrderKeys, suite.NeedGivingUp}, Run: compensateInOrder},
	{Group: "queues", Name: "compensation_shares_the_limits_of_its_job", Needs: []suite.Need{suite.NeedJobs, suite.NeedGivingUp}, Run: compensateWithinLimits},
}

func holdJob(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	defined := occurrence.Definition{AttemptLimit: 1}
	orderKey, behind := "", 0
	if s.CanTest(suite.NeedOrderKeys) {
		orderKey, behind = "key", 1
	}
	first := RecordJob(s, 0, occurrence.RecordOptions{ID: "first", OrderKey: orderKey})
	for range behind {
		RecordJob(s, 0, occurrence.RecordOptions{ID: "second", OrderKey: orderKey})
	}
	var since time.Time
	for _, wait := range []time.Duration{time.Second, time.Hour, occurrence.LongestRetry} {
		job := claimDefined(s, defined, 1, "when the held job is due")[0]
		for range 2 { // as after a lost reply
			failJob(s, occurrence.FailOccurrence{Lease: job.Lease, Error: "no fit", Hold: true})
		}
		o := readJob(s, first.ID)
		if since.IsZero() {
			since = o.HeldSince
		}
		if o.State != occurrence.Waiting || o.Attempt != 0 || o.LastError != "no fit" || since.IsZero() || !o.HeldSince.Equal(since) {
			t.Fatalf("want the job held since %v without an attempt, got %+v", since, o)
		}
		claimDefined(s, defined, 0, "while the first job of the key is held")
		s.DB.Clock.Pass(wait)
	}
	job := claimDefined(s, defined, 1, "after the longest interval")[0]
	if err := job.Complete(t.Context(), s.Store.OccurrenceQueue); err != nil {
		t.Fatalf("complete: %v", err)
	}
	if o := readJob(s, first.ID); !o.HeldSince.IsZero() {
		t.Errorf("a completed job is held since %v", o.HeldSince)
	}
	claimDefined(s, defined, behind, "after the held job has ended")
}

// discardJob needs no operations, so it is the only case that leads a narrow adapter's job to the state Cancelled. An
// adapter that was written before the field Discard quarantines the job instead, and passes too.
func discardJob(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	var options occurrence.RecordOptions
	if s.CanTest(suite.NeedOrderKeys) {
		options.OrderKey = "key"
	}
	defined := occurrence.Definition{LiveLeases: 1} // so the next job also needs the slot of the discarded one
	RecordJob(s, 1, options)
	discarded := claimDefined(s, defined, 1, "before the job is discarded")[0]
	next := RecordJob(s, 2, options)
	for range 2 { // as after a lost reply
		failJob(s, occurrence.FailOccurrence{Lease: discarded.Lease, Error: "obsolete", Never: true, Discard: true})
	}
	o := readJob(s, discarded.ID)
	hasEnded := o.State == occurrence.Cancelled || o.State == occurrence.Quarantined
	if !hasEnded || o.LastError != "obsolete" {
		t.Fatalf("want the discarded job cancelled with its error, got %+v", o)
	}

	job := claimDefined(s, defined, 1, "after the job before it was discarded")[0]
	if job.ID != next.ID {
		t.Fatalf("after a job was discarded: want the next job %s, got %s", next.ID, job.ID)
	}
	if err := job.Complete(t.Context(), s.Store.OccurrenceQueue); err != nil {
		t.Fatalf("complete: %v", err)
	}
	s.DB.Clock.Pass(occurrence.DefaultLease + occurrence.LongestRetry)
	claimDefined(s, defined, 0, "long after the job was discarded")
}

// claimWithCompensations claims as a worker with OnGiveUp does. want are the ids, with "undo " before those of compensations.
func claimWithCompensations(s *session.Session, d occurrence.Definition, when string, want ...string) []occurrence.Claimed {
	s.Helper()
	d.GivesUp = true
	definitions := map[string]occurrence.Definition{"a": d, occurrence.GiveUpTrigger("a"): {}}
	claimed, err := s.Store.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Max: 100, Definitions: definitions})
	var got []string
	for _, job := range claimed {
		if job.Trigger != "a" {
			job.IdempotencyID = "undo " + job.IdempotencyID
		}
		got = append(got, job.IdempotencyID)
	}
	if err != nil || !slices.Equal(got, want) {
		s.Fatalf("%s: want the jobs %q, got %q, %v", when, want, got, err)
	}
	return claimed
}

func completeJob(s *session.Session, job occurrence.Claimed) {
	s.Helper()
	if err := job.Complete(s.Context(), s.Store.OccurrenceQueue); err != nil {
		s.Fatalf("complete a job: %v", err)
	}
}

func compensateInOrder(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	d := occurrence.Definition{AttemptLimit: 1}
	for i := range 3 {
		RecordJob(s, 0, occurrence.RecordOptions{ID: fmt.Sprint(i), OrderKey: "key"})
	}
	job := claimWithCompensations(s, d, "at first", "0")[0]
	failJob(s, occurrence.FailOccurrence{Lease: job.Lease})
	undo := claimWithCompensations(s, d, "after a failure", "undo 0")[0]
	RecordJob(s, 0, occurrence.RecordOptions{ID: "other", OrderKey: "other key"})
	completeJob(s, claimWithCompensations(s, d, "while the compensation runs", "other")[0])
	failJob(s, occurrence.FailOccurrence{Lease: undo.Lease})
	claimWithCompensations(s, d, "while the compensation waits for its next attempt")
	s.DB.Clock.Pass(occurrence.FirstRetry)
	completeJob(s, claimWithCompensations(s, d, "when that is due", "undo 0")[0])

	claimWithCompensations(s, d, "after the compensation", "1")
	s.DB.Clock.Pass(2 * occurrence.DefaultLease)
	undo = claimWithCompensations(s, d, "after a crash in the last attempt", "undo 1")[0]
	failJob(s, occurrence.FailOccurrence{Lease: undo.Lease, Never: true})
	job = claimWithCompensations(s, d, "after the compensation was quarantined", "2")[0]
	if !s.CanTest(suite.NeedQueueOperations) {
		return
	}
	if _, err := s.Store.RetryQuarantined(t.Context(), occurrence.RetryQuarantined{Scope: sample.Queue, ID: undo.ID, Operator: "ann"}); err != nil {
		t.Fatalf("retry: %v", err)
	}
	claimWithCompensations(s, d, "while a job of its key runs")
	completeJob(s, job)
	claimWithCompensations(s, d, "after that job", "undo 1")
}

func compensateWithinLimits(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	d := occurrence.Definition{AttemptLimit: 1, LiveLeases: 1, RateLimit: occurrence.RateLimit{Count: 3, Period: time.Hour, Burst: 3}}
	for i := range 3 {
		RecordJob(s, 0, occurrence.RecordOptions{ID: fmt.Sprint(i)})
	}
	job := claimWithCompensations(s, d, "at first", "0")[0]
	failJob(s, occurrence.FailOccurrence{Lease: job.Lease})
	undo := claimWithCompensations(s, d, "with room for one", "undo 0")[0]
	claimWithCompensations(s, d, "while the compensation runs")
	completeJob(s, undo)
	job = claimWithCompensations(s, d, "after the compensation", "1")[0]
	failJob(s, occurrence.FailOccurrence{Lease: job.Lease})
	claimWithCompensations(s, d, "after two jobs and a compensation have used up the rate")
	s.DB.Clock.Pass(21 * time.Minute)
	claimWithCompensations(s, d, "with one more token", "undo 1")
}
