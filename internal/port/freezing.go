package port

import "context"

// Freezable is the part of a store's port for a process that is frozen between two calls, as on AWS Lambda. The port of
// a transaction lacks it.
type Freezable interface {
	// AvoidListening makes all who wait on the store poll, until resume is called. So the store opens no connection for
	// notices, which a frozen process would stop reading. A connection that listens already stays.
	AvoidListening() (resume func())

	// ReleasePasses ends the store's leases on unfinished passes of retention, so that any process can go on at once.
	ReleasePasses(ctx context.Context) error
}
