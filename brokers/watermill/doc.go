// Package watermill consumes from and publishes to any broker that Watermill has a client for.
//
// Start with [Source], which receives the messages of a Watermill subscription for [ack.Once], and [New], which returns a
// [Publisher] for the outbox:
//
//	publisher := watermill.New(broker, watermill.Options{}) // for app.Options or relay.New
//	messages, err := broker.Subscribe(ctx, "orders")
//	source := watermill.Source(messages, watermill.SourceOptions{})
//	err = ack.Once(ctx, source, db, "bill-order", billOrder, ack.Options{})
//
// The guide is docs/guides/brokers.md. A source can also feed an [ack.Gate].
//
// # Publishing
//
// Each outbox message, and each effect of a durable owner, becomes one Watermill message. Its payload is unchanged, and its
// metadata has the [relay.TraceHeaders].
//
//   - Each message is published at least once, and those with the same key or owner in their order. It counts as published
//     when the Publish method of Watermill's publisher has returned nil. An asynchronous publisher can therefore lose
//     messages in a crash, so configure yours to wait for the broker.
//   - On Kafka, that order needs NewWithPartitioningMarshaler, with a function that returns [MetadataKey], or else
//     [MetadataOwner]. Watermill's default marshaler spreads the messages of a key over all partitions.
//   - The same message always has the same UUID, by which receivers recognise repetitions.
//   - A message without a topic is parked for an operator. After any other error it is retried.
package watermill
