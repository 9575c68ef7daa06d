// Package countersign has what all packages of the library share: the rules for
// identities and 64-bit integers, the four kinds of error, namespaces, the clock, and
// the [Settlement] of a transaction. It imports no other package of the module.
//
// With this library, a service commits an effect, its receipt and its follow-up work in
// one transaction. A retry gets the first committed outcome. The service acknowledges a
// message only after the commit is known to be durable.
//
// Open a database with package store/sqlite, store/postgres, store/mongo or, for tests, store/memory. Then choose
// what you need. The examples below show each of them:
//
//   - once: message handlers that are safe to retry
//   - idempotency: the same for HTTP handlers
//   - occurrence: jobs, workers and schedules
//   - flow: work of several steps, such as a checkout, with undos, signals and children
//   - durable: objects with a state, such as an order; relay publishes their messages, and projection makes read models
//   - eventlog: an event log with observers; with receipt, an append is safe to retry
//   - ack: messages that are acknowledged only after their effect is proved
//   - retention, observe, ops: old data, metrics, and what operators need
//   - countersigntest: tests of your own code
//
// The guides are in the folder docs. docs/README.md finds the one for your question.
package countersign
