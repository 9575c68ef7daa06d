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
//
// # An adapter for receipts
//
// The example is examples/sqlstore/receipts.go. If a receipt exists, return it even if the rest of the request is
// malformed. Each method of store.ReceiptStore has its rule:
//
//   - AppendWithReceipt: DecideAppend, after Catalog.Prepare of eventlog/rules.
//   - RecordEffect: DecideRecord.
//   - ReadReceipt, ListReceipts: no rule.
//
// These four methods store answers and refusals. Without store.EventStore, no event type is registered, so the rule
// refuses every event.
//
// With events, AppendWithReceipt takes the steps of an append that package eventlog/rules lists, under the same lock,
// and commits the receipt and its events in one transaction. Look for the receipt first, and return it before Prepare
// can refuse the events. In step 5, call this package's [DecideAppend] instead, and pass its plan's Log to Slice.Apply.
// Store the receipt with its Sequence, First and Last.
package rules
