// Package once makes a message handler or an HTTP handler safe to retry. The
// handler's own rows and its answer commit in one transaction, once. Every later
// delivery of the same message gets that first answer, and the handler does not
// run again.
//
// Call [Do] with a [Message] and your handler. It works with *sqlite.Store,
// *postgres.Store, *mongo.Store and *memory.Store. The guide is docs/guides/messages.md. ([Database],
// [Tx], [Key] and [Record] are for authors of backends.)
//
// Calls to other systems are not part of the transaction. A handler that runs again
// after a failure makes them again. So send the message's id as an idempotency key, or
// record the call as a job in the same transaction.
package once
