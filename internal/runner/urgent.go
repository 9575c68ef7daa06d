package runner

import "context"

// An urgency is a context value, because it has to cross the drivers of other modules.
type urgency struct {
	isUrgent bool
	renewal  *Lease // the lease that the request renews, or nil: see [Stall]
}

type urgencyKey struct{}

func urgencyOf(ctx context.Context) urgency {
	u, _ := ctx.Value(urgencyKey{}).(urgency)
	return u
}

// Urgent returns the context for short requests that running handlers depend on, such as the renewal of a lease. A
// store does not let them queue behind the handlers' own transactions.
func Urgent(ctx context.Context) context.Context {
	return context.WithValue(ctx, urgencyKey{}, urgency{isUrgent: true})
}

// NotUrgent undoes [Urgent], for a request that would hold up other urgent ones.
func NotUrgent(ctx context.Context) context.Context {
	return context.WithValue(ctx, urgencyKey{}, urgency{})
}

// IsUrgent reports whether the context comes from [Urgent].
func IsUrgent(ctx context.Context) bool { return urgencyOf(ctx).isUrgent }
