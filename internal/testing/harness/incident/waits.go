package incident

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/internal/jobwait"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

// WaitsDuration is how far [FillWaits] moves the clock.
const WaitsDuration = 30 * time.Minute

// FailingKind is the job kind of [FillWaits] whose jobs fail from the beginning, with FailingError.
const (
	FailingKind  = "invoice"
	FailingError = "no VAT number for card " + Secret
)

const day = 24 * time.Hour

// FillWaits writes jobs that wait for each of the ten reasons into an empty store, and returns how many there are. No two reasons have
// the same number. advance moves the store's clock. Afterwards no reason changes for several hours.
func FillWaits(t testing.TB, db store.Backend, advance func(time.Duration)) map[jobwait.Wait]int {
	t.Helper()
	s := waitingShop{t: t, db: db}
	want := map[jobwait.Wait]int{
		jobwait.Children: 1, jobwait.Held: 2, jobwait.InDoubt: 3, jobwait.Retrying: 4, jobwait.Sleeping: 5,
		jobwait.Signal: 6, jobwait.RateLimited: 7, jobwait.Ordered: 8, jobwait.Scheduled: 9, jobwait.Due: 10,
	}
	s.addFlows(want)
	s.addLimitedJobs(want[jobwait.RateLimited])

	ordered := occurrence.Define[int]("ship", occurrence.JobOptions{})
	s.record(ordered, want[jobwait.Scheduled], occurrence.RecordOptions{OrderKey: "parcel", Delay: day})
	s.record(ordered, want[jobwait.Ordered], occurrence.RecordOptions{OrderKey: "parcel"})

	failing := s.addFailingJobs(want[jobwait.Retrying])
	advance(WaitsDuration / 2)
	s.work(failing)
	advance(WaitsDuration / 2)

	// The child of a flow is due too.
	forThePast := occurrence.RecordOptions{At: time.Date(2000, time.January, 1, 0, 0, 0, 0, time.UTC)}
	s.record(occurrence.Define[int]("import", occurrence.JobOptions{}), want[jobwait.Due]-want[jobwait.Children], forThePast)
	return want
}

// A waitingShop is the store of [FillWaits].
type waitingShop struct {
	t  testing.TB
	db store.Backend
}

func (s waitingShop) newWorker() *occurrence.Worker {
	return occurrence.NewWorker(s.db, countersign.DefaultScope(), occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)})
}

func (s waitingShop) work(w *occurrence.Worker) {
	_, err := w.RunDue(s.t.Context())
	require.NoError(s.t, err)
}

func (s waitingShop) record(job *occurrence.Job[int], count int, o occurrence.RecordOptions) {
	for i := range count {
		_, err := job.Record(s.t.Context(), s.db, i, &o)
		require.NoError(s.t, err)
	}
}

// addFailingJobs returns a worker that has made the first attempts. The second ones are due soon, and the third ones in a day.
func (s waitingShop) addFailingJobs(count int) *occurrence.Worker {
	backoff := func(attempt int) time.Duration {
		if attempt == 1 {
			return time.Minute
		}
		return day
	}
	job := occurrence.Define[int](FailingKind, occurrence.JobOptions{Backoff: backoff})
	worker := s.newWorker()
	job.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return errors.New(FailingError) })
	s.record(job, count, occurrence.RecordOptions{})
	s.work(worker)
	return worker
}

func (s waitingShop) addLimitedJobs(count int) {
	job := occurrence.Define[int]("newsletter", occurrence.JobOptions{RateLimit: occurrence.RateLimit{Count: 1, Period: day}})
	worker := s.newWorker()
	job.Handle(worker, func(context.Context, int, occurrence.Claimed) error { return nil })
	s.record(job, count+1, occurrence.RecordOptions{})
	s.work(worker)
}

// addFlows starts flows of one kind, whose input says what they wait for.
func (s waitingShop) addFlows(counts map[jobwait.Wait]int) {
	order := flow.Define[jobwait.Wait, int]("order", flow.Options{Attempts: 1})
	worker := s.newWorker()
	order.Handle(worker, waitInFlow)
	for _, wait := range []jobwait.Wait{jobwait.Sleeping, jobwait.Signal, jobwait.Children, jobwait.InDoubt, jobwait.Held} {
		for i := range counts[wait] {
			_, err := order.Start(s.t.Context(), s.db, wait, &occurrence.RecordOptions{ID: fmt.Sprint(wait, "-", i)})
			require.NoError(s.t, err)
		}
	}
	s.work(worker)
}

// packFlow has no worker.
var packFlow = flow.Define[int, int]("pack", flow.Options{})

func waitInFlow(f *flow.Run, wait jobwait.Wait) (int, error) {
	timeOut := func(context.Context, string) (int, error) { return 0, errors.New("timeout") }
	switch wait {
	case jobwait.Sleeping:
		return 0, flow.Sleep(f, "cool-off", day)
	case jobwait.Signal:
		_, err := arrived.Await(f, "parcel", 0)
		return 0, err
	case jobwait.Children:
		child, err := packFlow.StartChild(f, "pack", 0)
		if err != nil {
			return 0, err
		}
		return child.Wait(f, "packed")
	case jobwait.InDoubt:
		return flow.Call(f, "charge", timeOut, nil)
	}
	return flow.Step(f, "reserve", timeOut) // its only attempt fails, so the flow is held
}
