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

// Settle runs the jobs and flows of all the service's workers, and publishes its outbox, until nothing is due. These
// make work for each other, so one call follows a request to its last message. It is [app.Service.RunDue], and so also
// ticks the schedules and deletes old records. Don't start the service: Settle leaves out its servers, and the
// functions of its Add, such as consumers and projections.
//
// The clock stands still. To reach a retry, the end of a sleep or a flow's next round, call [Database.Advance] and
// settle again. A job or a publication that fails does not fail the test: the service logs it, and [Jobs] shows the
// job's error. Handlers and the publisher run concurrently in goroutines of their own, so they must not call t.Fatal.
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
	ctx, stop := context.WithCancelCause(t.Context())
	defer stop(nil)
	var mu sync.Mutex
	runs := map[runner.TaskKind]int{}
	err := runner.Settle(ctx, service, func(kind runner.TaskKind) {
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
}

// An endlessError names the work that keeps a service from settling.
type endlessError struct{ kind runner.TaskKind }

func (e endlessError) Error() string {
	work := "jobs"
	if e.kind.IsMessage {
		work = "outbox messages"
	}
	return fmt.Sprintf("the service does not settle: %s of kind %q have run %d times while the clock stood still: "+
		"check that they don't cause themselves without a delay. For so much work on purpose, call the service's RunDue", work, e.kind.Name, mostTasks)
}
