// Package rabbitmq consumes from and publishes to RabbitMQ, through the client amqp091-go.
//
// Start with [Source], which receives the messages of a queue for [ack.Once], and [New], which returns a [Publisher] for the
// outbox. A connection of that client does not survive a restart of the broker, so both take a [Dial] function:
//
//	dial := func() (*amqp.Connection, error) { return amqp.Dial("amqp://localhost") }
//	toOrders := func(relay.Publication) string { return "orders" } // one queue keeps a key's order
//	publisher := rabbitmq.New(dial, rabbitmq.Options{RoutingKey: toOrders}) // for app.Options or relay.New
//	defer publisher.Close()
//	source := rabbitmq.Source(dial, "orders", rabbitmq.SourceOptions{})
//	err := ack.Once(ctx, source, db, "bill-order", billOrder, ack.Options{})
//
// The guide is docs/guides/brokers.md. A source can also feed an [ack.Gate].
//
// # Sending dead letters back
//
// A shovel from the dead-letter queue to the consumer's queue is usually enough: see docs/run/dead-letters.md. In these
// cases, let a tool of your own publish each letter to the queue through the default exchange, with all its properties:
//
//   - Several queues share the dead-letter queue. The header [HeaderQueue], or else the first entry of x-death, names
//     the queue of each letter.
//   - The broker has dead-lettered a letter again after a shovel. It has then forgotten the first route. Add the
//     headers Countersign-Exchange and Countersign-Routing-Key with the sender's values, unless the letter has them.
//   - The letter is older than the records that you keep. Check that it has had no effect, and give it the current time
//     as its Timestamp.
//
// # The delayed exchange
//
// Set the header x-delay in [Options].Prepare, publish directly to that exchange, and give the publisher's user the
// permission to configure it. Bind the queue first, because that exchange drops a message that has none when its delay
// ends, and tells nobody.
package rabbitmq

// The headers of a message. A message also has the [relay.TraceHeaders].
const (
	HeaderID            = "Countersign-Id" // [relay.Publication].ID, which is also the MessageId; a source takes it as the message's key
	HeaderOwner         = "Countersign-Owner"
	HeaderKey           = "Countersign-Key"    // only of a [relay.Message] that has a Key
	HeaderEffect        = "Countersign-Effect" // the effect's id, which is unique for its owner
	HeaderKind          = "Countersign-Kind"
	HeaderSchemaVersion = "Countersign-Schema-Version"
	HeaderCodecVersion  = "Countersign-Codec-Version"
	HeaderReason        = "Countersign-Reason"    // of a dead letter: why it was rejected
	HeaderSenderID      = "Countersign-Sender-Id" // of a dead letter: the sender's id, if that was not its key
	HeaderQueue         = "Countersign-Queue"     // of a dead letter: the queue from which it was rejected
)

// The headers of a copy that a source has made, with the exchange and routing key of the original.
const (
	HeaderExchange   = "Countersign-Exchange"
	HeaderRoutingKey = "Countersign-Routing-Key"
)

const module = "rabbitmq"
