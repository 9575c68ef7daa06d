// Package messagelock declares the private operations that look at several ids of one message in one round trip: those
// of an HTTP request, or the two of a message whose source has got the option Key.
package messagelock

import (
	"context"

	"github.com/countersign/countersign/once"
)

// Port is what the port of a transaction offers for that.
type Port interface {
	// LockMessages is [once.Tx].LockMessage for several keys, in one round trip. It returns the records that exist.
	LockMessages(ctx context.Context, req Request) ([]once.Record, error)

	// LockMessageWithFormerID is [once.Tx].LockMessage. If the key has no record, it also returns that of formerID, if
	// any, without locking it. That record can come together with a retention gap.
	LockMessageWithFormerID(ctx context.Context, key once.Key, formerID string) (own, former *once.Record, err error)
}

// A Request names the messages to lock. All keys have PublishedNow.
type Request struct {
	// Keys are locked in their order.
	Keys []once.Key
	// Own is one of the keys. If it has a record, the caller will write nothing, so the store need not wait for any
	// lock.
	Own once.Key
}
