package suite

import (
	"context"
	"time"
)

type patienceKey struct{}

// WithPatience lets tests shorten the wait for a store that is known to hang.
func WithPatience(ctx context.Context, short time.Duration) context.Context {
	return context.WithValue(ctx, patienceKey{}, short)
}

// Patience returns how long a case waits for something that must happen soon. It only guards
// against a hang, so it is far longer than a busy machine pauses.
func Patience(t T) time.Duration {
	if short, ok := t.Context().Value(patienceKey{}).(time.Duration); ok {
		return short
	}
	return time.Minute
}
