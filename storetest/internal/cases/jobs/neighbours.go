package storetest

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
)

// jobCases are about what one job means for other jobs, and for other systems.
var jobCases = []Case{
	{Group: "queues", Name: "cancelled_job_is_told_and_does_not_overlap", Needs: []Need{NeedQueues}, Run: cancelRunningJob},
	{Group: "queues", Name: "waiting_claim_quarantines_on_a_full_trigger", Needs: []Need{NeedJobs}, Run: quarantineOnFullTrigger},
	{Group: "queues", Name: "global_ids_differ_between_databases_only", Needs: []Need{NeedJobs}, Run: compareGlobalIDs},
	{Group: "queues", Name: "erased_job_is_empty_and_never_runs", Needs: []Need{NeedJobs, needJobEraser}, Run: eraseRunningJob},
}

// newKeyedJobs returns a session with the jobs "1" and "2" of trigger "a", which share an order key.
func newKeyedJobs(t T, h Harness) *session {
	s := newSession(t, h)
	s.send(accepted, registerTriggers(anyPayload("a")))
	s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", LiveLeases: 100})
	jobs := workOf(work1, "a", "1", "2")
	for i := range jobs.Records {
		jobs.Records[i].OrderKey = "secret key"
		jobs.Records[i].Payload = []byte(`"secret payload"`)
	}
	s.send(accepted, jobs)
	return s
}

// claimJobs claims without the model, and wants so many jobs.
func (s *session) claimJobs(want int, when string) []occurrence.Claimed {
	s.Helper()
	claimed, err := s.store.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: work1, Worker: "w", Max: 2})
	if err != nil || len(claimed) != want {
		s.Fatalf("%s: want %d jobs, got %+v, %v", when, want, claimed, err)
	}
	return claimed
}

// cancelRunningJob cancels through another handle. The lease is so long that no renewal tells the handler.
func cancelRunningJob(t T, h Harness) {
	s := newKeyedJobs(t, h)
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	events := make(chan string, 4)
	mayReturn := make(chan struct{})
	w := occurrence.NewWorker(guardQueue(t, s.db.handle()), work1, occurrence.WorkerOptions{Lease: occurrence.MaxLease, StopTimeout: time.Millisecond})
	w.Handle("a", func(attempt context.Context, job occurrence.Claimed) error {
		events <- job.IdempotencyID + " begins"
		if job.IdempotencyID == "2" {
			return nil
		}
		<-attempt.Done()
		if lost, ok := errors.AsType[*occurrence.LeaseLostError](context.Cause(attempt)); ok {
			events <- "1 is " + string(lost.State)
		}
		select {
		case <-mayReturn:
		case <-ctx.Done():
		}
		return attempt.Err()
	})
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() {
		defer failOnPanic(t)
		_ = w.Run(ctx)
	})
	expect := func(want string) {
		select {
		case got := <-events:
			if got != want {
				t.Fatalf("want that job %s, but job %s", want, got)
			}
		case <-ctx.Done():
			t.Fatalf("want that job %s, but nothing happens", want)
		}
	}
	expect("1 begins")
	if _, err := s.store.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: work1, ID: occurrence.ID(work1, "a", "1"), Operator: "ann"}); err != nil {
		t.Fatalf("cancel: %v", err)
	}
	s.claimJobs(0, "while the cancelled job's handler runs")
	expect("1 is cancelled")
	close(mayReturn)
	expect("2 begins")
}

// quarantineOnFullTrigger claims as a worker does, for which a store may skip full triggers.
func quarantineOnFullTrigger(t T, h Harness) {
	s := newSession(t, h)
	claim := occurrence.ClaimOccurrences{Scope: work1, Worker: "w"}
	s.send(accepted, registerTriggers(anyPayload("a")))
	s.setUp(occurrence.ConfigureTrigger{Scope: work1, Trigger: "a", AttemptLimit: 1})
	s.send(accepted, workOf(work1, "a", "exhausted"))
	s.send(accepted, claim)
	s.db.clock.pass(time.Hour)
	urgent := workOf(work1, "a", "urgent")
	urgent.Records[0].Priority = 1
	s.send(accepted, urgent)
	s.send(accepted, claim)
	claim.Wait = 50 * time.Millisecond
	s.send(accepted, claim)
	s.compareAll()
}

func compareGlobalIDs(t T, h Harness) {
	s := newKeyedJobs(t, h)
	first := s.claimJobs(1, "at first")[0]
	s.db.clock.pass(time.Hour)
	s.store = s.db.handle()
	if again := s.claimJobs(1, "after the lease")[0]; again.GlobalID != first.GlobalID {
		t.Errorf("the global id has changed from %q to %q", first.GlobalID, again.GlobalID)
	}
	s.send(accepted, workOf(work1, "a", "3"))
	if next := s.claimJobs(1, "another job")[0]; next.GlobalID == first.GlobalID {
		t.Errorf("two jobs have the global id %q", first.GlobalID)
	}
	if other := newKeyedJobs(t, h).claimJobs(1, "in another database")[0]; other.GlobalID == first.GlobalID {
		t.Errorf("two databases have the global id %q", first.GlobalID)
	}
}

func eraseRunningJob(t T, h Harness) {
	s := newKeyedJobs(t, h)
	eraser := s.store.backend.(occurrence.Eraser)
	ctx := t.Context()
	erase := func(id string, want occurrence.Settled) {
		got, err := eraser.EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: work1, ID: id, Operator: "ann"})
		if err != nil || got != want {
			t.Fatalf("erase: want %+v, got %+v, %v", want, got, err)
		}
		left, err := s.store.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: work1, ID: id})
		data := string(left.Payload) + left.OrderKey + left.LastError
		for _, r := range left.Receipts {
			data += string(r.Response) + strings.Join(r.Reasons, "")
		}
		if err != nil || strings.Contains(data, "secret") {
			t.Fatalf("an erased job still has %q, %v", data, err)
		}
	}
	job := s.send(accepted, occurrence.ClaimOccurrences{Scope: work1, Worker: "w"}).value.([]occurrence.Claimed)[0]
	s.setUp(receipt.RecordEffect{Effect: job.Effect(shop, "e"), Reasons: []string{"secret reason"}, Response: []byte(`"secret response"`)})
	s.send(accepted, occurrence.FailOccurrence{Scope: work1, Lease: job.Lease, Error: "secret error"})
	s.db.clock.pass(time.Hour)
	s.claimJobs(1, "the second attempt")
	erase(job.ID, occurrence.Settled{State: occurrence.Cancelled})
	erase(job.ID, occurrence.Settled{State: occurrence.Cancelled, Already: true})
	s.claimJobs(0, "while the erased job's handler runs")

	s.db.clock.pass(time.Hour)
	next := s.claimJobs(1, "after the erased job's lease")[0]
	if err := next.Complete(ctx, s.store.OccurrenceQueue); err != nil {
		t.Fatalf("complete: %v", err)
	}
	erase(next.ID, occurrence.Settled{State: occurrence.Completed})
	again, err := s.store.RecordOccurrences(ctx, workOf(work1, "a", "1", "2"))
	if err != nil || !again[0].AlreadyRecorded || !again[1].AlreadyRecorded {
		t.Errorf("erased jobs must stay recorded, whatever the payload: %+v, %v", again, err)
	}
	s.claimJobs(0, "after recording erased jobs again")
	_, err = eraser.EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: work1, ID: occurrence.ID(work1, "a", "unknown"), Operator: "ann"})
	if _, unknown := errors.AsType[*occurrence.UnknownOccurrenceError](err); !unknown {
		t.Errorf("erase an unknown job: %v", err)
	}
}
