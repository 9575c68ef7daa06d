package countersigntest

import (
	"fmt"
	"slices"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/jobstep"
	"github.com/countersign/countersign/occurrence"
)

// checkOtherQueues fails the test if a flow waits in a queue that nobody serves, as one does that was started without its Scope. A
// queue outside of the worker's scope counts as served once any worker has claimed a job of it.
func (m *mover) checkOtherQueues() {
	m.t.Helper()
	if m.isKilled {
		return
	}
	store := storeOf(m.t, m.worker)
	served := store.queues(store.scope)
	var lines []string
	for _, queue := range store.queues(countersign.Scope{}) {
		if slices.Contains(served, queue) {
			continue
		}
		jobs := store.listQueue(queue, "")
		if slices.ContainsFunc(jobs, storedJob.wasClaimed) {
			continue
		}
		for _, job := range jobs {
			if jobstep.IsFlow(job.Trigger) && job.State == occurrence.Waiting {
				lines = append(lines, fmt.Sprintf("flow %q with id %q in %s", job.ref().Name, job.IdempotencyID, describeQueue(queue)))
			}
		}
	}
	if len(lines) > 0 {
		m.t.Fatalf("countersigntest: these flows have not begun, because the worker serves only %s:%s\n"+
			"Start them with another Scope, or widen that of the worker. If another worker serves them, call Work with that one first.",
			describeQueue(store.scope), indent(lines))
	}
}

// wasClaimed reports whether a worker has had the job. A cancellation raises the epoch too.
func (j storedJob) wasClaimed() bool {
	return j.Attempt > 0 || (j.Epoch > 0 && j.State != occurrence.Cancelled)
}

// describeQueue names a queue, or all queues of an event store.
func describeQueue(scope countersign.Scope) string {
	switch {
	case scope == countersign.DefaultScope():
		return "the default queue"
	case scope.Application:
		return fmt.Sprintf("the application's queue of event store %q", scope.EventStore)
	case scope.Namespace == "":
		return fmt.Sprintf("the queues of event store %q", scope.EventStore)
	}
	return fmt.Sprintf("the queue of namespace %q in event store %q", scope.Namespace, scope.EventStore)
}
