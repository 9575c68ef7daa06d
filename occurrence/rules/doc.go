// Package rules decides what a store writes for the requests of package [github.com/countersign/countersign/occurrence].
// It is only for authors of backends.
//
// Start with [CheckRequest], [DecideRecord], [DecideClaimFrom] and [DecideComplete], which take a job through its life. The rules
// are pure functions. The store reads an [Item] in a transaction, calls a rule, and writes the item that it returns:
//
//	decision, err := rules.DecideComplete(item, req, now)
//
// now is the store's time, in UTC and cut to microseconds. Store an [Item] and a [TriggerState] whole, for example as JSON, because
// later releases add fields to them.
//
// The guide is docs/core/backends.md, and examples/mapstore has a whole queue. Package
// [github.com/countersign/countersign/store/engine] calls the rules for every backend.
package rules
