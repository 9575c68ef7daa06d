package handlertx

import "context"

// Leases are those of the jobs that a transaction records for the workers of its own process. Without a call of Allow,
// there are none. The function that engine.Join returns hands the jobs to their workers.
type Leases interface {
	// Allow says that the store commits the transaction, and calls the other methods. Call it before the body.
	Allow()
	// Seal follows a body that has returned nil. It can make requests, whose failures break the transaction as usual.
	//
	// isUntouched reports whether the rows of deferred inserts are sure to be in a table at the commit, because the body
	// has set no savepoint and has written nothing else there. It is nil if the store can't tell.
	Seal(ctx context.Context, isUntouched func(table string) bool)
	// End follows the end of the transaction, also after a panic. err is its result.
	End(err error)
}

// Port is the part of a transaction's port that a backend's InTx uses.
type Port interface{ Leases() Leases }
