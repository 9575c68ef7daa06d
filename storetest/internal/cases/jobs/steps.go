package jobs

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/durable"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/receipt"
	"github.com/countersign/countersign/retention"
	"github.com/countersign/countersign/storetest/internal/sample"
	"github.com/countersign/countersign/storetest/internal/session"
	"github.com/countersign/countersign/storetest/internal/suite"
)

var stepNeeds = []suite.Need{suite.NeedJobs, suite.NeedReceipts}

// StepCases are about the steps of a job.
var StepCases = []suite.Case{
	{Group: "steps", Name: "a_later_attempt_goes_on_behind_them", Needs: stepNeeds, Run: resumeSteps},
	{Group: "steps", Name: "a_lost_lease_commits_nothing", Needs: stepNeeds, Run: fenceSteps},
	{Group: "steps", Name: "sleep_follows_the_clock_of_the_store", Needs: stepNeeds, Run: sleepInSteps},
	{Group: "steps", Name: "results_stay_as_long_as_their_job", Needs: []suite.Need{suite.NeedQueues, suite.NeedReceipts, suite.NeedLedger, suite.NeedRetention}, Run: pruneSteps},
	{Group: "steps", Name: "a_dropped_job_leaves_nothing_to_the_next", Needs: []suite.Need{suite.NeedJobs, suite.NeedReceipts, suite.NeedLedger, suite.NeedEvents, suite.NeedRetention}, Run: dropSteps},
}

// A flowSession has one job, and the owner "till" for the rows of its steps.
type flowSession struct {
	*session.Session
	scope countersign.Scope
	job   *occurrence.Job[int]
	id    string

	canSell bool // the backend has owners, and transactions for the steps that write to them
}

func newFlow(t suite.T, h suite.Harness, scope countersign.Scope) *flowSession {
	t.Helper()
	f := &flowSession{Session: session.New(t, h), scope: scope, job: occurrence.Define[int]("flow", occurrence.JobOptions{})}
	if f.CanTest(suite.NeedOwners, suite.NeedTransactions) {
		var err error
		if f.canSell, err = session.HasOnce(t.Context(), f.Store.Backend); err != nil {
			t.Fatalf("run an empty transaction: %v", err)
		}
		f.Create("till", durable.EventHistory)
	}
	f.record()
	return f
}

func (f *flowSession) record() {
	f.Helper()
	recorded, err := f.job.Record(f.Context(), f.Store, 1, &occurrence.RecordOptions{ID: "order", Scope: f.scope})
	if err != nil {
		f.Fatalf("record: %v", err)
	}
	f.id = recorded.ID
}

// runOn lets a worker on a handle call the handler if the job is due, and returns the job as it is then.
func (f *flowSession) runOn(hd *session.Handle, handler occurrence.Handler) occurrence.Occurrence {
	f.Helper()
	w := occurrence.NewWorker(hd.Backend.(occurrence.Queue), f.scope, occurrence.WorkerOptions{Lease: occurrence.MaxLease, Logger: slog.New(slog.DiscardHandler)})
	w.Handle(f.job.Trigger(), handler)
	if _, err := w.RunDue(f.Context()); err != nil {
		f.Fatalf("run: %v", err)
	}
	return f.read()
}

// expect runs the job if it is due. It must then have this state.
func (f *flowSession) expect(state occurrence.State, attempts int, handler occurrence.Handler) occurrence.Occurrence {
	f.Helper()
	o := f.runOn(f.Store, handler)
	if o.State != state || o.Attempt != attempts {
		f.Fatalf("want the job %s after %d attempts, got %s after %d: %s", state, attempts, o.State, o.Attempt, o.LastError)
	}
	return o
}

func (f *flowSession) read() occurrence.Occurrence {
	f.Helper()
	o, err := f.Store.ReadOccurrence(f.Context(), occurrence.ReadOccurrence{Scope: f.scope, ID: f.id})
	if err != nil {
		f.Fatalf("read: %v", err)
	}
	return o
}

func (f *flowSession) claim(worker string) occurrence.Claimed {
	f.Helper()
	claimed, err := f.Store.ClaimOccurrences(f.Context(), occurrence.ClaimOccurrences{Scope: f.scope, Worker: worker})
	if err != nil || len(claimed) != 1 {
		f.Fatalf("claim: %d jobs, %v", len(claimed), err)
	}
	return claimed[0]
}

func (f *flowSession) retry() {
	f.Helper()
	if _, err := f.Store.RetryQuarantined(f.Context(), occurrence.RetryQuarantined{Scope: f.scope, ID: f.id, Operator: "ann"}); err != nil {
		f.Fatalf("retry: %v", err)
	}
}

// sell is a step that writes a row, and returns how many there were before. It calls meanwhile in its transaction.
func (f *flowSession) sell(ctx context.Context, job occurrence.Claimed, meanwhile func()) (uint64, error) {
	return occurrence.StepTx(ctx, session.DatabaseOf(f.Store), job, "sell", func(ctx context.Context, tx session.OnceTx) (uint64, error) {
		img, err := tx.LoadOwner(ctx, durable.LoadOwner{Owner: "till", Parts: &durable.Parts{}})
		if err != nil {
			return 0, err
		}
		_, err = tx.CommitOwner(ctx, durable.Commit{
			Owner: "till", ExpectedPosition: img.Position, Fence: img.Fence, Inbox: durable.Inbox{ID: fmt.Sprint("sale ", img.Position)}, State: sample.StateOf(durable.EventHistory, "sold"),
		})
		if meanwhile != nil {
			meanwhile()
		}
		return img.Position, err
	})
}

// count is a step that returns how often its function has run.
func (f *flowSession) count(ctx context.Context, job occurrence.Claimed, name string, runs *int) (int, error) {
	return occurrence.Step(ctx, f.Store, job, name, func(context.Context, string) (int, error) {
		*runs++
		return *runs, nil
	})
}

func resumeSteps(t suite.T, h suite.Harness) {
	for _, scope := range []countersign.Scope{countersign.DefaultScope(), countersign.Application("shop")} {
		f := newFlow(t, h, scope)
		var runs [8]int
		failure := sample.ErrHandler
		handler := func(ctx context.Context, job occurrence.Claimed) error {
			if f.canSell {
				if before, err := f.sell(ctx, job, nil); before != 0 || err != nil {
					t.Errorf("the step has returned %d, %v", before, err)
				}
			}
			var together sync.WaitGroup
			for i := range runs {
				together.Go(func() {
					defer suite.FailOnPanic(t)
					if n, err := f.count(ctx, job, fmt.Sprint("item ", i), &runs[i]); n != 1 || err != nil {
						t.Errorf("step %d has returned %d, %v", i, n, err)
					}
				})
			}
			together.Wait()
			return failure
		}
		f.expect(occurrence.Waiting, 1, handler)
		f.DB.Clock.Pass(time.Hour)
		attempts := 2
		if f.CanTest(suite.NeedQueueOperations) {
			failure = occurrence.Never(sample.ErrHandler)
			f.expect(occurrence.Quarantined, attempts, handler)
			f.retry()
			attempts = 1
		}
		failure = nil
		o := f.expect(occurrence.Completed, attempts, handler)
		if runs != [8]int{1, 1, 1, 1, 1, 1, 1, 1} {
			t.Errorf("the attempts have run the steps %v times", runs)
		}
		if f.canSell && session.Sales(t, f.Store, "till") != 1 {
			t.Errorf("the attempts have left %d rows", session.Sales(t, f.Store, "till"))
		}
		if n, isDone, err := occurrence.StepResult[int](o, "item 7"); n != 1 || !isDone || err != nil {
			t.Errorf("the job shows the result %d, %t, %v", n, isDone, err)
		}
	}
}

func fenceSteps(t suite.T, h suite.Harness) {
	f := newFlow(t, h, countersign.DefaultScope())
	stale := f.claim("stale")
	f.DB.Clock.Pass(time.Hour)
	current := f.claim("current")
	restored := current // a restore of the database gives an epoch to two workers
	restored.Worker = "restored"
	for _, job := range []occurrence.Claimed{stale, restored} {
		var errs []error
		if f.canSell {
			_, txErr := f.sell(t.Context(), job, nil)
			errs = append(errs, txErr)
		}
		_, stepErr := f.count(t.Context(), job, "count", new(int))
		for _, err := range append(errs, stepErr, occurrence.Sleep(t.Context(), f.Store, job, "sleep", sample.Day)) {
			if _, isLost := errors.AsType[*occurrence.LeaseLostError](err); !isLost {
				t.Errorf("worker %q: want a lost lease, got %v", job.Worker, err)
			}
		}
	}
	if o := f.read(); (f.canSell && session.Sales(t, f.Store, "till") != 0) || len(o.Receipts) != 0 || o.Worker != "current" {
		t.Fatalf("a worker without a lease has written something: %+v", o)
	}
	if !f.canSell {
		return
	}

	// The lease is lost while the transaction is open. A database with one writer lets the claim wait.
	other := f.DB.Handle()
	takenOver := make(chan error, 1)
	var once sync.Once
	wasFirst := false
	_, err := f.sell(t.Context(), current, func() {
		once.Do(func() {
			f.DB.Clock.Pass(time.Hour)
			go func() {
				defer suite.FailOnPanic(t)
				_, err := other.ClaimOccurrences(t.Context(), occurrence.ClaimOccurrences{Scope: f.scope, Worker: "next"})
				takenOver <- err
			}()
			select {
			case err := <-takenOver:
				wasFirst = err == nil && f.isClaimedBy(other, "next")
				takenOver <- err
			case <-time.After(200 * time.Millisecond):
			}
		})
	})
	if err := <-takenOver; err != nil && !errors.Is(err, countersign.ErrRetryable) {
		t.Fatalf("claim: %v", err)
	}
	if n := session.Sales(t, f.Store, "till"); wasFirst && err == nil || (err == nil) != (n == 1) {
		t.Errorf("the claim was first: %t; the step has returned %v, and left %d rows", wasFirst, err, n)
	}
}

func (f *flowSession) isClaimedBy(hd *session.Handle, worker string) bool {
	o, err := hd.ReadOccurrence(f.Context(), occurrence.ReadOccurrence{Scope: f.scope, ID: f.id})
	return err == nil && o.Worker == worker
}

func sleepInSteps(t suite.T, h suite.Harness) {
	f := newFlow(t, h, countersign.DefaultScope())
	handler := func(ctx context.Context, job occurrence.Claimed) error {
		if err := occurrence.Sleep(ctx, f.Store, job, "first", sample.Day); err != nil {
			return err
		}
		return occurrence.Sleep(ctx, f.Store, job, "second", 30*sample.Day)
	}
	end := f.DB.Clock.Now().Add(sample.Day).Truncate(time.Microsecond)
	if o := f.expect(occurrence.Waiting, 0, handler); !o.DueAt.Equal(end) {
		t.Fatalf("the job is due at %v, want %v", o.DueAt, end)
	}
	f.DB.Clock.Pass(sample.Day - time.Microsecond)
	if o := f.expect(occurrence.Waiting, 0, handler); o.Epoch != 1 {
		t.Fatalf("the job was claimed before its sleep had ended")
	}
	f.DB.Clock.Pass(time.Microsecond)
	if o := f.expect(occurrence.Waiting, 0, handler); !o.DueAt.Equal(end.Add(30 * sample.Day)) {
		t.Fatalf("the job is due at %v after its first sleep", o.DueAt)
	}
	if !f.CanTest(suite.NeedWaker) {
		return
	}
	waker := f.Store.Backend.(occurrence.Waker)
	if _, err := waker.WakeOccurrence(t.Context(), occurrence.WakeOccurrence{Scope: f.scope, ID: f.id, Operator: "ann"}); err != nil {
		t.Fatalf("wake: %v", err)
	}
	f.expect(occurrence.Completed, 1, handler)
}

// everyKind returns a handler with a step, a call and a receipt of its own. runs counts the first two.
func (f *flowSession) everyKind(runs *int, failure error) occurrence.Handler {
	return func(ctx context.Context, job occurrence.Claimed) error {
		_, stepErr := f.count(ctx, job, "count", runs)
		_, callErr := f.call(ctx, job, counting(runs, nil), nil)
		_, ownErr := f.Store.RecordEffect(ctx, receipt.RecordEffect{Effect: job.Effect(jobstep.Namespace(f.scope), "step/own"), Response: []byte("1")})
		return errors.Join(stepErr, callErr, ownErr, failure)
	}
}

func pruneSteps(t suite.T, h suite.Harness) {
	policy := retention.Policy{Answers: sample.Day, Inbox: sample.Day, Jobs: sample.Day, Effects: sample.Day}
	for _, scope := range []countersign.Scope{countersign.DefaultScope(), countersign.Application("shop")} {
		f := newFlow(t, h, scope)
		runs := 0
		f.expect(occurrence.Quarantined, 1, f.everyKind(&runs, occurrence.Never(sample.ErrHandler)))
		f.DB.Clock.Pass(1000 * sample.Day)
		f.Prune(policy)
		if f.evidence().Key == "" {
			t.Fatalf("the evidence of a quarantined job was pruned")
		}
		f.retry()
		f.expect(occurrence.Completed, 1, f.everyKind(&runs, nil))
		f.Prune(policy)
		if o := f.read(); runs != 2 || len(jobstep.List(o.Receipts)) != 2 || f.evidence().Key == "" {
			t.Fatalf("%d runs of 2 steps, and before its time the job has %+v", runs, o.Receipts)
		}
		f.DB.Clock.Pass(2 * sample.Day)
		if _, err := f.Store.PruneOccurrences(t.Context(), occurrence.PruneOccurrences{Scope: scope, State: occurrence.Completed, Age: sample.Day}); err != nil {
			t.Fatalf("prune: %v", err)
		}
		if o := f.read(); len(o.Receipts) != 1 || o.Receipts[0].Key.Effect != "step/own" || f.evidence().Key != "" {
			t.Errorf("want only the handler's own receipt after pruning, got %+v and %+v", o.Receipts, f.evidence())
		}
	}
}

func dropSteps(t suite.T, h suite.Harness) {
	f := newFlow(t, h, countersign.DefaultScope())
	drop := func() {
		if _, err := f.Store.DropNamespace(t.Context(), jobstep.Namespace(f.scope)); err != nil {
			t.Fatalf("drop: %v", err)
		}
	}
	stale := f.claim("stale")
	runs := 0
	if err := f.everyKind(&runs, nil)(t.Context(), stale); err != nil {
		t.Fatalf("steps: %v", err)
	}
	drop()
	f.record()
	f.expect(occurrence.Completed, 1, func(ctx context.Context, job occurrence.Claimed) error {
		if _, err := f.count(ctx, stale, "late", new(int)); !errors.Is(err, countersign.ErrRefused) {
			t.Errorf("want the step of the dropped job refused, got %v", err)
		}
		return f.everyKind(&runs, nil)(ctx, job)
	})
	if runs != 4 {
		t.Errorf("two jobs have run their two steps %d times", runs)
	}
	drop()
	f.Prune(retention.Policy{})
	if r := f.evidence(); r.Key != "" {
		t.Errorf("the call of a dropped job stays: %+v", r)
	}
}
