package countersigntest

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"

	"github.com/countersign/countersign/app"
	"github.com/countersign/countersign/internal/runner"
)

// mostTasks is how often one call of [Settle] runs the work of one kind.
const mostTasks = 2_000

// Settle runs the jobs and flows of all the service's workers, publishes its outbox, and catches up the observers and
// projections of its Follow, until nothing is due. These make work for each other, so one call follows a request to
// its last message. It is [app.Service.RunDue], and so also ticks the schedules and deletes old records. Don't start
// the service: Settle leaves out its servers, and the functions of its Add, such as consumers.
//
// Like Run, Settle logs a warning about jobs that the service will never run, because they are in another queue or
// have no handler. That does not fail the test, since another service may handle them.
//
// The clock stands still. To reach a retry, the end of a sleep or a flow's next round, call [Database.Advance] and
// settle again. A job, a publication or an event that fails does not fail the test: the service logs it, and [Jobs]
// shows the job's error. Handlers and the publisher run in goroutines of their own, so they must not call t.Fatal.
//
// The test fails if the service is set up wrongly, if the database fails, and if work of one kind runs more than 2,000
// times in the call, as a job does that always enqueues another one. If the process is killed, Settle just returns.
// It is not for a scenario of [CrashFlows].
func Settle(t testing.TB, service *app.Service) {
	t.Helper()
	if _, isInScenario := t.(*crashRun); isInScenario {
		t.Fatalf("countersigntest: Settle runs flows concurrently, so CrashFlows can't crash them: use RunFlows or Work in a scenario")
	}
	if service == nil {
		t.Fatalf("countersigntest: the service is nil")
	}
	drainWatched(t, func(ctx context.Context, watch func(runner.TaskKind)) error {
		return runner.Settle(ctx, service, watch)
	})
}

// drainWatched calls drain, and reports whether that has found work. The test fails if drain fails or does not end.
func drainWatched(t testing.TB, drain func(context.Context, func(runner.TaskKind)) error) (hasWorked bool) {
	t.Helper()
	ctx, stop := context.WithCancelCause(t.Context())
	defer stop(nil)
	var mu sync.Mutex
	runs := map[runner.TaskKind]int{}
	err := drain(ctx, func(kind runner.TaskKind) {
		mu.Lock()
		defer mu.Unlock()
		if runs[kind]++; runs[kind] > mostTasks {
			stop(endlessError{kind})
		}
	})
	if endless, isEndless := errors.AsType[endlessError](context.Cause(ctx)); isEndless {
		t.Fatalf("countersigntest: %v", endless)
	}
	checkRunError(t, err)
	mu.Lock()
	defer mu.Unlock()
	return len(runs) > 0
}

// An endlessError names the work that keeps a service from settling.
type endlessError struct{ kind runner.TaskKind }

func (e endlessError) Error() string {
	work := "jobs of kind"
	switch {
	case e.kind.IsMessage:
		work = "outbox messages of kind"
	case e.kind.IsObserver:
		work = "deliveries to"
	}
	return fmt.Sprintf("the service does not settle: %s %q have run %d times while the clock stood still: "+
		"check that they don't cause themselves without a delay. For so much work on purpose, call the service's RunDue", work, e.kind.Name, mostTasks)
}
