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
