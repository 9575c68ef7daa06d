// Package eventlog is an append-only log of events. Event types have JSON schemas.
// Constraints keep values unique. Concurrency scopes refuse an append if relevant
// events were added since you read the log. Observers get every event at least once, in
// order for each event source.
//
// Append and read with a backend's [Store], or with a [Client] of one sequence.
// [Events] and [Follow] read a sequence as a Go iterator. An [Observer] calls a handler
// for each event and keeps a durable cursor; with [NewTxObserver], the handler's rows and the
// cursor commit together. If you need to retry an append safely,
// make it with a receipt: see package [github.com/countersign/countersign/receipt].
//
// The guide is docs/advanced/events.md, the contract is part II, section 5, of docs/reference/contract.md.
// Package [github.com/countersign/countersign/eventlog/rules] is for those who
// implement a store.
package eventlog
