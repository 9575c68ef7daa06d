// Package once makes a message handler safe to retry. The handler's own rows and its answer commit in one transaction, and every
// later delivery of the same message gets that first answer without running the handler again.
//
// Start with these:
//
//   - [Do] runs your handler for a [Message], on any backend.
//   - [AckSafe] and [IsDeadLetter] tell you from its error what to say to the broker.
//   - [Refuse] lets the handler refuse a message for good.
//   - [DoAll] handles many messages in one transaction.
//   - [In] is like Do, for a transaction that you begin and commit yourself.
//
// For example:
//
//	answer, err := once.Do(ctx, db, once.Message{Handler: "reserve-stock", ID: msg.ID, Body: msg.Body},
//		func(ctx context.Context, tx *postgres.Tx) (string, error) {
//			_, err := tx.PGX.Exec(ctx, "UPDATE stock SET quantity = quantity - 1 WHERE item = $1", order.Item)
//			return "reserved", err
//		})
//	switch {
//	case once.AckSafe(err):
//		msg.Ack()
//	case once.IsDeadLetter(err):
//		msg.Reject()
//	default:
//		msg.Retry()
//	}
//
// The guide is docs/guides/messages.md. Package [github.com/countersign/countersign/ack] runs this loop for a broker, and
// package [github.com/countersign/countersign/idempotency] does the same for HTTP requests.
//
// # Calls to other systems
//
// A call to another system is not part of the transaction, so a handler that runs again after a failure makes it again. Send
// the message's id as an idempotency key, or record the call as a job in the same transaction.
//
// # Names that you can skip
//
// [Database], [Tx], [Key] and [Record] are for authors of backends.
package once
