// Package relay is the transactional outbox. You store a message in your transaction, and a relay publishes it after the commit:
// to a broker, to an HTTP service, or into the job queue.
//
// Start with these:
//
//   - [Send] stores a [Message] in your transaction.
//   - A [Publisher] delivers it. Take one from a package under brokers, or use [HTTPPublisher] or [PublisherFunc].
//   - [New] and [Relay.Run] publish what was committed. A service of package app does that for you.
//
// For example:
//
//	err := db.InTx(ctx, func(ctx context.Context, tx *postgres.Tx) error {
//		// Write your own rows with tx.PGX.
//		return relay.Send(ctx, tx, relay.Message{Kind: "orders.placed", Key: order.ID, Payload: body})
//	})
//
//	err = relay.New(db, publisher, relay.Options{}).Run(ctx) // until ctx ends
//
// The guide is docs/guides/outbox.md.
//
// # Effects and owners
//
// In the API, an outbox message is an effect of an owner that is reserved for the message's key. A durable owner of yours commits
// its effects with its state: see [github.com/countersign/countersign/durable.Intent]. A [Relay] finds each effect, hands it to
// your publisher, and records its terminal receipt. You can run any number of relays in any number of processes, and they share the work.
//
// # Guarantees
//
//   - Each committed effect is published at least once, and gets one receipt. After a crash it can be
//     published again, with the same [Publication].ID, so that the receiver can recognise it.
//   - The effects of one owner are published in the order in which they were accepted. One that fails is
//     retried while the later ones wait. Other owners are not affected.
//   - Kinds of effects share [Options].Concurrency, and leave a part of it free for each other. So a receiver
//     that hangs or is slow does not delay the other kinds.
//   - An effect that keeps failing is parked with its reason. The later ones of its owner are then published, and an
//     operator decides what becomes of it: see [Operations].
//   - A [Message] is retried for as long as its error may be temporary. If it is parked, the later messages with its
//     key wait until an operator retries or skips it.
//   - An effect that kills its relay's process is soon published alone, so that it uses up only its own attempts.
//     In the end it is parked, even if it is a [Message].
//   - An effect with a time (NotBefore) is published after that time, and delays no others.
//
// # Names that you can skip
//
// [Store], [Sender] and their requests, such as [ClaimEffects] and [SettleEffects], are for authors of backends.
package relay
