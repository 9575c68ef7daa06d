// Package rules decides what a store writes for the requests of package [github.com/countersign/countersign/durable].
// It is only for authors of backends.
//
// Start with [DecideCommit], which takes a [Slice] of the stored records and returns a [Plan]:
//
//	plan, err := rules.DecideCommit(slice, commit)
//
// The guide is docs/core/backends.md.
//
// All rules are pure functions. A store carries out a request in one transaction:
//
//  1. It locks the owner's row and reads the records that the request's [Touch]
//     names into a [Slice].
//  2. It calls the rule, for example [DecideCommit]. The rule returns a [Plan], or the
//     error for the caller.
//  3. It writes the plan and commits. After an error it writes nothing.
//
// To decide several requests in one transaction, read one slice for each owner and
// call [Slice.Apply] after each plan, so that the next request sees it.
//
// The contract is part I, sections 2 and 3, of conformance/contract.md.
//
// # An adapter for owners
//
// The example is examples/sqlstore/owners.go. Write every part of the [Plan] that a rule returns. Each method of
// store.Store has its rule:
//
//   - CreateOwner: DecideCreate.
//   - AdvanceFence: DecideFence.
//   - CommitOwner: DecideCommit.
//   - RecordReceipt: DecideReceipt.
//   - LoadOwner, ReadHistory, ReadPending: no rule. durable.PendingOf finds the pending effects.
package rules
