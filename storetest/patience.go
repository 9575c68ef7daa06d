package storetest

import "time"

// patienceKey is the context key with which tests shorten the wait for a store that is known to hang.
type patienceKey struct{}

// patience returns how long a case waits for something that must happen soon. It only guards
// against a hang, so it is far longer than a busy machine pauses.
func patience(t T) time.Duration {
	if short, ok := t.Context().Value(patienceKey{}).(time.Duration); ok {
		return short
	}
	return time.Minute
}
