// Package kafka consumes from and publishes to Apache Kafka, through a franz-go client that you have created.
//
// Start with [Source], which receives the records of a consumer group for [ack.Once], and [New], which returns a [Publisher]
// for the outbox. The publisher's client has no group, and one topic for all kinds keeps the order of a key:
//
//	producer, err := kgo.NewClient(kgo.SeedBrokers("localhost:9092"))
//	toOrders := func(relay.Publication) string { return "orders" }
//	publisher := kafka.New(producer, kafka.Options{Topic: toOrders}) // for app.Options or relay.New
//
// The source's client joins its group at once. So make it only where the consumer runs, such as inside app.Service.Add:
//
//	client, err := kgo.NewClient(
//		kgo.SeedBrokers("localhost:9092"),
//		kgo.ConsumerGroup("billing"),
//		kgo.ConsumeTopics("orders"),
//		kgo.DisableAutoCommit(),
//		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
//	)
//	source := kafka.Source(client, kafka.SourceOptions{})
//	err = ack.Once(ctx, source, db, "bill-order", billOrder, ack.Options{})
//
// The guide is docs/guides/brokers.md. A source can also feed an [ack.Gate].
package kafka

// The headers of a record. A record also has the [relay.TraceHeaders].
const (
	HeaderID            = "Countersign-Id" // [relay.Publication].ID; a source takes it as the message's key
	HeaderOwner         = "Countersign-Owner"
	HeaderKey           = "Countersign-Key"    // only of a [relay.Message] that has a Key
	HeaderEffect        = "Countersign-Effect" // the effect's id, which is unique for its owner
	HeaderKind          = "Countersign-Kind"
	HeaderSchemaVersion = "Countersign-Schema-Version"
	HeaderCodecVersion  = "Countersign-Codec-Version"
)

// The headers of a dead letter that an older release has published to a topic. Its [HeaderID] is the key that its
// record had.
const (
	HeaderReason   = "Countersign-Reason"    // why it was rejected
	HeaderOrigin   = "Countersign-Origin"    // where it was, as topic/partition/offset
	HeaderSenderID = "Countersign-Sender-Id" // the sender's id, if that was not its key
)

const module = "kafka"
