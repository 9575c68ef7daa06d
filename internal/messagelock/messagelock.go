// Package messagelock declares the private operation with which an HTTP request locks all its ids at once.
package messagelock

import (
	"context"

	"github.com/countersign/countersign/once"
)

// Port is what the port of a transaction offers for that.
type Port interface {
	// LockMessages is [once.Tx].LockMessage for several keys, in one round trip. It returns the records that exist.
	LockMessages(ctx context.Context, req Request) ([]once.Record, error)
}

// A Request names the messages to lock. All keys have PublishedNow.
type Request struct {
	// Keys are locked in their order.
	Keys []once.Key
	// Own is one of the keys. If it has a record, the caller will write nothing, so the store need not wait for any
	// lock.
	Own once.Key
}
