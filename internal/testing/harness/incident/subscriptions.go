package incident

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/flow"
	"github.com/countersign/countersign/occurrence"
	"github.com/countersign/countersign/store"
	"github.com/stretchr/testify/require"
)

var (
	subscription = flow.Define[string, string]("subscription", flow.Options{Attempts: 1})
	usageReport  = flow.Define[string, int]("usage", flow.Options{Attempts: 1})
	currentPlan  = flow.NewStatus[string]()
)

// Subscriptions is an application with one long flow. Each of its rounds starts a child, waits for the signal "plan" or "end" or for 30
// days, charges, and continues with the plan. The charge fails for the plan "unpaid", and the child for the plan "unmetered".
type Subscriptions struct {
	Subject countersign.Subject // of the flow, whose id is "sub-1"

	db     store.Backend
	worker *occurrence.Worker
}

// NewSubscriptions starts the flow with the plan "trial", and lets it wait.
func NewSubscriptions(t testing.TB, db store.Backend) *Subscriptions {
	t.Helper()
	scope := countersign.DefaultScope()
	s := &Subscriptions{
		Subject: countersign.NewSubject(countersign.JobSubject, occurrence.ID(scope, subscription.Trigger(), "sub-1")),
		db:      db, worker: occurrence.NewWorker(db, scope, occurrence.WorkerOptions{Logger: slog.New(slog.DiscardHandler)}),
	}
	subscription.Handle(s.worker, subscribe)
	usageReport.Handle(s.worker, func(f *flow.Run, plan string) (int, error) {
		return flow.Step(f, "count", failsIf(plan == "unmetered"))
	})
	_, err := subscription.Start(t.Context(), db, "trial", &occurrence.RecordOptions{ID: "sub-1"})
	require.NoError(t, err)
	s.Work(t)
	return s
}

func subscribe(f *flow.Run, plan string) (string, error) {
	currentPlan.Set(f, "on "+plan)
	if _, err := usageReport.StartChild(f, "report", plan[:min(len(plan), 20)]); err != nil {
		return "", err
	}
	ended := flow.NewSignal[bool]("end")
	winner, err := flow.First(f, "wait", flow.After(30*24*time.Hour), flow.NewSignal[string]("plan").Into(&plan), ended.Into(nil))
	if winner == ended || (err != nil && !errors.Is(err, flow.ErrTimeout)) {
		return "", err
	}
	if _, err := flow.Step(f, "charge", failsIf(plan == "unpaid")); err != nil {
		return "", err
	}
	return subscription.Continue(f, plan)
}

func failsIf(fails bool) func(context.Context, string) (int, error) {
	return func(context.Context, string) (int, error) {
		if fails {
			return 0, errors.New("the provider is away")
		}
		return 1, nil
	}
}

// Work runs what is due.
func (s *Subscriptions) Work(t testing.TB) {
	t.Helper()
	_, err := s.worker.RunDue(t.Context())
	require.NoError(t, err)
}

// Send sends the flow a signal for each value, and runs what is due.
func (s *Subscriptions) Send(t testing.TB, name string, values ...string) {
	t.Helper()
	for _, value := range values {
		require.NoError(t, flow.NewSignal[string](name).Send(t.Context(), s.db, subscription.Ref("sub-1"), value))
		s.Work(t)
	}
}
