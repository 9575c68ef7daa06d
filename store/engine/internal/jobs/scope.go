package jobs

import (
	"cmp"

	"github.com/countersign/countersign"
)

// Each public method fills in the default before anything else, because a scope is also a key of caches and a part of results.

// queueOf returns the scope that a request means.
func queueOf(s countersign.Scope) countersign.Scope { return cmp.Or(s, countersign.DefaultScope()) }

// eventStoreOf returns the event store that a request about triggers means.
func eventStoreOf(name string) string { return cmp.Or(name, countersign.DefaultScope().EventStore) }
