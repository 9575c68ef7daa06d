// Package ack consumes messages from a broker, and acknowledges each one only after its effect is durable.
//
// Start with these:
//
//   - [Once] runs a consumer. Your handler's rows commit once for each message, however often it is delivered.
//   - A [Source] delivers the messages. The packages under brokers have one for each broker.
//   - [Message] is what your handler receives, and [Options] sets the concurrency and a limit of attempts.
//
// For example:
//
//	source := kafka.Source(client, kafka.SourceOptions{})
//	err := ack.Once(ctx, source, db, "bill-order", func(ctx context.Context, tx *postgres.Tx, m ack.Message) (struct{}, error) {
//		_, err := tx.PGX.Exec(ctx, "INSERT INTO bills (body) VALUES ($1)", m.Payload)
//		return struct{}{}, err // after an error, the message is delivered again
//	}, ack.Options{})
//
// The guide is docs/guides/brokers.md.
//
// # Gates
//
// Most services need only [Once]. A gate is for a message that must stay unacknowledged until an effect outside your
// database, such as a payment, is proved. Its guide is docs/core/gates.md.
//
// You describe what a message must cause in a [Contract], and write a [Handler] that does it and returns [Evidence]. The
// [Gate] from [NewGate] keeps a [Record] of each message in a [Ledger], which is your database. It decides with [Decide] when
// to acknowledge, so the handler can't do that too early.
//
//   - A message that is delivered again finds the evidence of the first time, and its effect is not repeated.
//   - Several processes can share a source. Each reservation of a message has a higher fencing version, so a
//     worker can't record anything after another one has reserved the message.
//   - If nobody knows whether an effect has happened, the record is indeterminate. The gate then calls your look-up
//     function, and never guesses.
//
// A call to another system is not part of any transaction. What a gate can promise about it depends on whether that system
// accepts idempotency keys, or can be asked about an earlier call.
//
// # Names that you can skip
//
// [Delivery], [BufferedSource], [LimitedSource], [ReplaySource], [EnvelopeDelivery] and [Capacity] are for authors of sources.
// [AdmitDelivery] and [RecordEvidence] are for authors of backends.
package ack
