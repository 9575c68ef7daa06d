package jobstep

import (
	"cmp"
	"context"
	"fmt"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/datasubject"
)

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

// LimitKey returns the limit key of a typed job or a flow: the explicit one, or else what the function of its kind makes of the
// payload. keyOf can be nil, and p points to the payload.
func LimitKey(explicit string, keyOf func(p any) string, p any) (key string, err error) {
	if explicit != "" || keyOf == nil {
		return explicit, nil
	}
	defer func() {
		if panicked := recover(); panicked != nil {
			err = &countersign.MalformedError{Field: "limit key", Reason: fmt.Sprintf("is unknown, because the function of WithLimitKey has panicked: %v", panicked)}
		}
	}()
	key = keyOf(p)
	if key == "" {
		return "", nil
	}
	if err := countersign.CheckIdentity("limit key", key); err != nil {
		return "", fmt.Errorf("the function of WithLimitKey: %w", err)
	}
	return key, nil
}
