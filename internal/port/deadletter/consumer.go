package deadletter

import "context"

// A source can't lose a rejected message while its caller is a consumer of package ack. The methods of sources are frozen, so the
// consumer says that through their context.

type consumerKey struct{}

// WithConsumer marks the calls of a consumer that keeps dead letters in its store.
func WithConsumer(ctx context.Context) context.Context {
	return context.WithValue(ctx, consumerKey{}, true)
}

// HasConsumer reports whether ctx comes from [WithConsumer].
func HasConsumer(ctx context.Context) bool { return ctx.Value(consumerKey{}) != nil }
