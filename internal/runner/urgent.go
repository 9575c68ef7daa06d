package runner

import "context"

type urgentKey struct{}

// Urgent marks the requests of a context as short ones that running handlers depend on, such as
// the renewal of a lease. A store does not let them queue behind the handlers' own transactions.
// The mark is in the context, so that it passes through a user's wrapper of the store.
func Urgent(ctx context.Context) context.Context {
	return context.WithValue(ctx, urgentKey{}, true)
}

// NotUrgent removes the mark of [Urgent], from a request that would hold up other urgent ones.
func NotUrgent(ctx context.Context) context.Context {
	return context.WithValue(ctx, urgentKey{}, false)
}

// IsUrgent reports whether the context has the mark of [Urgent].
func IsUrgent(ctx context.Context) bool {
	urgent, _ := ctx.Value(urgentKey{}).(bool)
	return urgent
}
