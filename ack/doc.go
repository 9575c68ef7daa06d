// Package ack consumes messages from a broker, and acknowledges each one only after its effect is durable.
//
// Start with these:
//
//   - [Once] runs a consumer. Your handler's rows commit once for each message, however often it is delivered.
//   - [OnceAll] is the same with many messages in each transaction.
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
// A gate stores the data subject with its handler's outcome, so CommitLocally, DeadLetter and dead letters have it at
// later deliveries too. Only a crash inside the handler loses it.
//
// # Rejected messages
//
// A message without a key becomes a dead letter. If nobody would keep that letter, as with a source's DropRejected, the
// message stays at the broker, and the consumer ends with an error. Kafka's source takes the position as the key
// instead.
//
// If the queue has a dead-letter policy, its destination gets a copy. While that destination is missing, away or
// forbidden, the message stays at the broker and comes again. The kind of a message that returns from there is not
// compared with the stored one.
//
// SQS and Pub/Sub give a message a new id when it is sent back. So if the broker's id is the key, and the message may
// have had its effect, a gate makes the copy itself, and puts the old key into the attribute Countersign-Id. If that
// fails, your database keeps the letter.
//
// A crash in the last delivery would leave no such copy. So if the effect is external and the source has no option Key,
// a gate makes its remaining attempts in the delivery before the last, which it keeps for as long as the broker allows.
// In the last one it makes no call and no look-up. Unless the outcome is known, the message becomes a dead letter at
// once: the gate's copy if it may have had its effect, and otherwise that of the queue's policy.
//
// In these cases there is no copy, and a redrive can repeat the effect:
//
//   - The process crashes in the only delivery that the policy allows, or Pub/Sub's policy takes the message early.
//   - The process crashes in the last delivery before it has made the copy, for example while the database is away.
//   - The process crashes in the last delivery, and your Key returns the broker's id, or the effect is not external.
//   - Your own code wraps the source's deliveries in another type.
//   - The gate lacks sqs:GetQueueAttributes, or it may not send to the destination and you have set DropRejected.
//
// # Adding a look-up later
//
// Calls that were made under [ExternalWithoutLookup] had no idempotency key. If a later version of the contract has a
// Lookup, the gate asks it about those calls with a made-up ProviderKey, which has the usual form but belongs to no
// call. Evidence confirms the call, so a look-up by the order's number still finds it. An answer of Absent doesn't
// count, and the call stays in doubt until an operator decides. Keep the Reviewer in the contract until those calls are
// resolved.
//
// After any other change of the contract's Effect, the new Lookup also gets the open records of the old shape, such as
// a handoff, which has no ProviderKey. Check the Effect in the record's Terms, and judge each record by its own shape.
//
// # A source of your own
//
// The optional interfaces [BufferedSource], [LimitedSource], [ReplaySource] and [EnvelopeDelivery] add batches,
// delivery limits and replays. Let DecodeLetter find the key if the envelope has NeedsKey. During a database outage,
// the consumer holds and extends the deliveries of a source without DeliveryLimit, in case its broker has a limit. If
// you wrap a source, forward those methods, and pass on the context of Receive.
//
// # Names that you can skip
//
// [Delivery], [BufferedSource], [LimitedSource], [ReplaySource], [EnvelopeDelivery] and [Capacity] are for authors of sources.
// [AdmitDelivery] and [RecordEvidence] are for authors of backends.
package ack
