package storetest

import (
	"context"
	"time"
)

type patienceKey struct{}

// withPatience lets tests shorten the wait for a store that is known to hang.
func withPatience(ctx context.Context, short time.Duration) context.Context {
	return context.WithValue(ctx, patienceKey{}, short)
}

// patience returns how long a case waits for something that must happen soon. It only guards
// against a hang, so it is far longer than a busy machine pauses.
func patience(t T) time.Duration {
	if short, ok := t.Context().Value(patienceKey{}).(time.Duration); ok {
		return short
	}
	return time.Minute
}
