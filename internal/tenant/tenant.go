// Package tenant tells code inside a user's function for which namespace that function runs. Outbox messages store it.
package tenant

import "context"

type key struct{}

// NewContext returns a context for a function that runs for a namespace. The empty name is that of an application's queue, and hides
// the tenant of an outer function.
func NewContext(ctx context.Context, namespace string) context.Context {
	return context.WithValue(ctx, key{}, namespace)
}

// Of returns what [NewContext] has set, or "".
func Of(ctx context.Context) string {
	namespace, _ := ctx.Value(key{}).(string)
	return namespace
}
