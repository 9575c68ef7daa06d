// Package ack acknowledges messages of a broker, and only after the evidence of their effect is durable.
//
// You describe what a message must cause in a [Contract], and write a [Handler] that does it and returns
// [Evidence]. A [Gate] receives the deliveries of a [Source], keeps a [Record] of each message in a [Ledger],
// which is your database, and decides with [Decide] when to acknowledge. The handler can't do that itself.
//
//   - A message that comes again finds the evidence of the first time, and its effect is not repeated.
//   - Several processes can share a source. Each reservation of a message has a higher fencing version, so a
//     worker can't record anything after another one has reserved the message.
//   - If nobody knows whether an effect has happened, the record is indeterminate. The gate asks your look-up, and
//     never guesses.
//
// If all that a message must do is to write to your own database, [Once] is simpler: it needs no contract.
//
// What it does not do: a call to another system is not a part of any transaction. What a gate can promise about it
// depends on whether that system knows idempotency keys, or can be asked. The guide is docs/advanced/gates.md.
package ack
