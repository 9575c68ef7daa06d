package occurrence

import (
	"cmp"

	"github.com/countersign/countersign"
)

// queueOf returns the queue that the scope of a request names. Inlined, it would be compiled with [Ref.In] for each of a user's types.
//
//go:noinline
func queueOf(s countersign.Scope) countersign.Scope { return cmp.Or(s, countersign.DefaultScope()) }

// checkQueue returns the first error in a scope that must be one queue.
func checkQueue(s countersign.Scope) error { return queueOf(s).Check() }

// CheckQueueOrStore returns the first error in a scope that is a queue, or an event store with all its queues. The zero scope is
// [countersign.DefaultScope].
func CheckQueueOrStore(s countersign.Scope) error {
	if s.EventStore != "" && s.Namespace == "" && !s.Application {
		return countersign.CheckIdentity("event store", s.EventStore)
	}
	return checkQueue(s)
}
