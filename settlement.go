package countersign

import (
	"log/slog"
	"sync/atomic"
)

// A Settlement tells whether the transaction that produced a result has committed. A
// result that is already durable has a nil *Settlement, which counts as settled. A
// Settlement is safe for concurrent use.
type Settlement struct {
	committed atomic.Bool
	callers   bool        // the caller commits the transaction and must then call Commit
	reminded  atomic.Bool // the warning was logged
}

// CallersSettlement returns the settlement of a transaction that the caller commits,
// not the store. After the commit, the caller must call Commit, usually through the
// Committed method of a backend's Tx. Without that call, no result is ever safe to
// acknowledge. To make the mistake visible, the first call of Settled before Commit
// logs a warning to [slog.Default].
func CallersSettlement() *Settlement { return &Settlement{callers: true} }

// Commit marks the transaction as committed. The backend, or the owner of the
// transaction, calls it only after COMMIT has succeeded.
func (s *Settlement) Commit() {
	if s != nil {
		s.committed.Store(true)
	}
}

// Settled reports whether the transaction is known to have committed. It returns true
// for a nil *Settlement.
func (s *Settlement) Settled() bool {
	if s == nil || s.committed.Load() {
		return true
	}
	if s.callers && !s.reminded.Swap(true) {
		slog.Warn("countersign: a result is not safe to acknowledge, because Tx.Committed was not called, or could not confirm the commit. " +
			"Call it after the commit of your transaction has returned nil, or let InTx commit.")
	}
	return false
}
