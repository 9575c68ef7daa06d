package jobs

import (
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/storetest/internal/model"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

// jobCases are about what one job means for other jobs, and for other systems.
var jobCases = []suite.Case{
	{Group: "queues", Name: "cancelled_job_is_told_and_does_not_overlap", Needs: []suite.Need{suite.NeedQueues}, Run: cancelRunningJob},
	{Group: "queues", Name: "waiting_claim_quarantines_on_a_full_trigger", Needs: []suite.Need{suite.NeedJobs}, Run: quarantineOnFullTrigger},
	{Group: "queues", Name: "global_ids_differ_between_databases_only", Needs: []suite.Need{suite.NeedJobs}, Run: compareGlobalIDs},
	{Group: "queues", Name: "erased_job_is_empty_and_never_runs", Needs: []suite.Need{suite.NeedJobs, suite.NeedJobEraser}, Run: eraseRunningJob},
}

// newKeyedJobs returns a session with the jobs "1" and "2" of trigger "a", which share an order key. In a queue without order keys,
// they share the trigger's only live lease instead.
func newKeyedJobs(t suite.T, h suite.Harness) *session.Session {
	s := session.New(t, h)
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	if s.Met[suite.NeedOrderKeys] {
		s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: 100})
	}
	jobs := sample.WorkOf(sample.Queue, "a", "1", "2")
	for i := range jobs.Records {
		jobs.Records[i].OrderKey = "secret key"
		jobs.Records[i].Payload = []byte(`"secret payload"`)
	}
	s.Send(model.Accepted, s.Met.FitAll(jobs))
	return s
}

// claimJobs claims without the model, and wants so many jobs.
func claimJobs(s *session.Session, want int, when string) []occurrence.Claimed {
	s.Helper()
	claimed, err := s.Store.ClaimOccurrences(s.Context(), occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w", Max: 2})
	if err != nil || len(claimed) != want {
		s.Fatalf("%s: want %d jobs, got %+v, %v", when, want, claimed, err)
	}
	return claimed
}

// cancelRunningJob cancels through another handle. The lease is so long that no renewal tells the handler.
func cancelRunningJob(t suite.T, h suite.Harness) {
	s := newKeyedJobs(t, h)
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	events := make(chan string, 4)
	mayReturn := make(chan struct{})
	w := occurrence.NewWorker(session.GuardQueue(t, s.DB.Handle()), sample.Queue, occurrence.WorkerOptions{Lease: occurrence.MaxLease, StopTimeout: time.Millisecond})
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
		defer suite.FailOnPanic(t)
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
	if _, err := s.Store.CancelOccurrence(ctx, occurrence.CancelOccurrence{Scope: sample.Queue, ID: occurrence.ID(sample.Queue, "a", "1"), Operator: "ann"}); err != nil {
		t.Fatalf("cancel: %v", err)
	}
	claimJobs(s, 0, "while the cancelled job's handler runs")
	expect("1 is cancelled")
	close(mayReturn)
	expect("2 begins")
}

// quarantineOnFullTrigger claims as a worker does, for which a store may skip full triggers.
func quarantineOnFullTrigger(t suite.T, h suite.Harness) {
	s := session.New(t, h)
	claim := occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w"}
	s.Send(model.Accepted, sample.RegisterTriggers(sample.AnyPayload("a")))
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", AttemptLimit: 1})
	s.Send(model.Accepted, sample.WorkOf(sample.Queue, "a", "exhausted"))
	s.Send(model.Accepted, claim)
	s.DB.Clock.Pass(time.Hour)
	urgent := sample.WorkOf(sample.Queue, "a", "urgent")
	urgent.Records[0].Priority = 1
	s.Send(model.Accepted, urgent)
	s.Send(model.Accepted, claim)
	claim.Wait = 50 * time.Millisecond
	s.Send(model.Accepted, claim)
	s.CompareAll()
}

func compareGlobalIDs(t suite.T, h suite.Harness) {
	s := newKeyedJobs(t, h)
	first := claimJobs(s, 1, "at first")[0]
	s.DB.Clock.Pass(time.Hour)
	s.Store = s.DB.Handle()
	if again := claimJobs(s, 1, "after the lease")[0]; again.GlobalID != first.GlobalID {
		t.Errorf("the global id has changed from %q to %q", first.GlobalID, again.GlobalID)
	}
	s.SetUp(occurrence.ConfigureTrigger{Scope: sample.Queue, Trigger: "a", LiveLeases: 2})
	s.Send(model.Accepted, sample.WorkOf(sample.Queue, "a", "3"))
	if next := claimJobs(s, 1, "another job")[0]; next.GlobalID == first.GlobalID {
		t.Errorf("two jobs have the global id %q", first.GlobalID)
	}
	if other := claimJobs(newKeyedJobs(t, h), 1, "in another database")[0]; other.GlobalID == first.GlobalID {
		t.Errorf("two databases have the global id %q", first.GlobalID)
	}
}

func eraseRunningJob(t suite.T, h suite.Harness) {
	s := newKeyedJobs(t, h)
	eraser := s.Store.Backend.(occurrence.Eraser)
	ctx := t.Context()
	erase := func(id string, want occurrence.Settled) {
		got, err := eraser.EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: sample.Queue, ID: id, Operator: "ann"})
		if err != nil || got != want {
			t.Fatalf("erase: want %+v, got %+v, %v", want, got, err)
		}
		left, err := s.Store.ReadOccurrence(ctx, occurrence.ReadOccurrence{Scope: sample.Queue, ID: id})
		data := string(left.Payload) + left.OrderKey + left.LastError
		for _, r := range left.Receipts {
			data += string(r.Response) + strings.Join(r.Reasons, "")
		}
		if err != nil || strings.Contains(data, "secret") {
			t.Fatalf("an erased job still has %q, %v", data, err)
		}
	}
	job := s.Send(model.Accepted, occurrence.ClaimOccurrences{Scope: sample.Queue, Worker: "w"}).Value.([]occurrence.Claimed)[0]
	s.SetUp(receipt.RecordEffect{Effect: job.Effect(sample.Shop, "e"), Reasons: []string{"secret reason"}, Response: []byte(`"secret response"`)})
	s.Send(model.Accepted, occurrence.FailOccurrence{Scope: sample.Queue, Lease: job.Lease, Error: "secret error"})
	s.DB.Clock.Pass(time.Hour)
	claimJobs(s, 1, "the second attempt")
	erase(job.ID, occurrence.Settled{State: occurrence.Cancelled})
	erase(job.ID, occurrence.Settled{State: occurrence.Cancelled, Already: true})
	claimJobs(s, 0, "while the erased job's handler runs")

	s.DB.Clock.Pass(time.Hour)
	next := claimJobs(s, 1, "after the erased job's lease")[0]
	if err := next.Complete(ctx, s.Store.OccurrenceQueue); err != nil {
		t.Fatalf("complete: %v", err)
	}
	erase(next.ID, occurrence.Settled{State: occurrence.Completed})
	again, err := s.Store.RecordOccurrences(ctx, sample.WorkOf(sample.Queue, "a", "1", "2"))
	if err != nil || !again[0].AlreadyRecorded || !again[1].AlreadyRecorded {
		t.Errorf("erased jobs must stay recorded, whatever the payload: %+v, %v", again, err)
	}
	claimJobs(s, 0, "after recording erased jobs again")
	_, err = eraser.EraseOccurrence(ctx, occurrence.EraseOccurrence{Scope: sample.Queue, ID: occurrence.ID(sample.Queue, "a", "unknown"), Operator: "ann"})
	if _, unknown := errors.AsType[*occurrence.UnknownOccurrenceError](err); !unknown {
		t.Errorf("erase an unknown job: %v", err)
	}
}
