// Package rules decides what a store writes for the requests of package [github.com/countersign/countersign/eventlog].
// It is only for authors of backends.
//
// Start with [Catalog.Prepare] and [DecideAppend], which decide about an append:
//
//	prepared, err := catalog.Prepare(req)
//	plan, err := rules.DecideAppend(slice, prepared)
//
// The guide is docs/core/backends.md.
//
// All rules are pure functions. The store reads records in a transaction, calls a
// rule with them and the request, and writes the plan that the rule returns, or
// returns its error and writes nothing. The contract is part II, section 3, of
// conformance/contract.md.
//
// An append takes three steps:
//
//  1. Outside the transaction, [Catalog.Prepare] validates the events against their
//     schemas.
//  2. Inside the transaction, the store reads what [Prepared.Touch] names into a
//     [Slice]. [DecideAppend] then checks constraints, concurrency scopes and
//     numbers.
//  3. [Slice.Apply] adds the plan to the slice, so that the next append of the same
//     transaction sees it. [Slice.Changes] returns what to write for all of them.
//
// Package [github.com/countersign/countersign/store/engine] takes these steps for
// every backend.
package rules
