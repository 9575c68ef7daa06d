// Package rules decides what a store writes for the requests of package [github.com/countersign/countersign/receipt].
// It is only for authors of backends.
//
// Start with [DecideRecord] and [DecideAppend]. Both are pure functions. The store reads the records of [Found] in a
// transaction, calls the rule, and writes its [Plan]:
//
//	plan := rules.DecideRecord(found, now, req)
//
// The guide is docs/core/backends.md. Package [github.com/countersign/countersign/store/engine] calls the rules
// for every backend.
package rules
