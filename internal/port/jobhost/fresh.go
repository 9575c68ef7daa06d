package jobhost

import "context"

type freshKey struct{}

// WithFreshIDs returns the context for records whose ids were just made up. The store need not look for
// them to know that they are new.
func WithFreshIDs(ctx context.Context) context.Context {
	return context.WithValue(ctx, freshKey{}, true)
}

// HasFreshIDs reports whether the context comes from [WithFreshIDs].
func HasFreshIDs(ctx context.Context) bool { return ctx.Value(freshKey{}) != nil }
