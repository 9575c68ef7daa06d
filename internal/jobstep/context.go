package jobstep

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
)

// TaskKey is the key of a worker's task in the context of its handler.
type TaskKey struct{}

// RunningJob returns the id of the job whose handler has got the context, or "".
func RunningJob(ctx context.Context) string {
	task, ok := ctx.Value(TaskKey{}).(interface{ JobID() string })
	if !ok {
		return ""
	}
	return task.JobID()
}

// QueueOfCall returns the queue of a call for a kind of job or flow. named is the scope that the call names, or zero.
// Only a kind with PerTenant takes the tenant of ctx, and never falls back on the default queue.
func QueueOfCall(
	ctx context.Context, trigger string, isPerTenant bool, named countersign.Scope,
) (countersign.Scope, error) {
	if !isPerTenant || named != (countersign.Scope{}) {
		return cmp.Or(named, countersign.DefaultScope()), nil
	}
	if _, namespace := datasubject.TenantOf(ctx); !datasubject.IsTenant(namespace) {
		kind := fmt.Sprintf("job %.80q", trigger)
		if name, isFlow := FlowName(trigger); isFlow {
			kind = fmt.Sprintf("flow %.80q", name)
		}
		const reason = "has PerTenant, and the call has no tenant: use countersign.WithTenant, or name a Scope"
		return countersign.Scope{}, &countersign.MalformedError{Field: kind, Reason: reason}
	}
	tenant, err := countersign.TenantOf(ctx)
	return tenant.Scope(), err
}
