// Package natsjetstream consumes from and publishes to NATS JetStream.
//
// Start with [Source], which receives the messages of a JetStream consumer for [ack.Once], and [New], which returns a
// [Publisher] for the outbox:
//
//	publisher := natsjetstream.New(js, natsjetstream.Options{}) // for app.Options or relay.New
//	source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{JetStream: js})
//	err := ack.Once(ctx, source, db, "bill-order", billOrder, ack.Options{})
//
// The guide is docs/guides/brokers.md. A source can also feed an [ack.Gate].
//
// # Publishing
//
// Each outbox message, and each effect of a durable owner, becomes one NATS message. Its data is the unchanged payload, and it
// has the [relay.TraceHeaders]. [Options].Prepare can add headers, and change the data.
//
//   - Each message is stored in the stream at least once, and those with the same key or owner in their order. It counts as
//     published only after the server has acknowledged it.
//   - The same message always has the same Nats-Msg-Id. The stream removes repetitions within its duplicate window, which
//     is two minutes by default. After a longer outage, the publisher looks for that id in the stream before it repeats
//     a message. If it lacks the rights or can't find the message, a repetition can be stored too, and out of order.
//     Consumers then recognise it by that header.
//   - That search also misses if a lagging replica answers, if it has read 10,000 messages from when the message was
//     due and the last 10,000, if the server's clock is over two seconds behind the database's, if the stream has
//     deleted the message, or if Prepare gives it another subject or body than before.
//   - A message is parked for an operator if no retry can help: its subject or a prepared header is invalid, or it is
//     larger than the server or the stream allows. Everything else is retried, for example if no stream takes the
//     subject yet.
package natsjetstream
