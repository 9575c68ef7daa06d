package watermill

import (
	"context"
	"errors"
	"maps"
	"strconv"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/relay"
)

// The metadata of a message. Its UUID is [relay.Publication].ID.
const (
	MetadataOwner         = "Countersign-Owner"
	MetadataKey           = "Countersign-Key"    // only of a [relay.Message] that has a Key
	MetadataEffect        = "Countersign-Effect" // the effect's id, which is unique for its owner
	MetadataKind          = "Countersign-Kind"
	MetadataSchemaVersion = "Countersign-Schema-Version"
	MetadataCodecVersion  = "Countersign-Codec-Version"
)

// The names of the [relay.TraceHeaders].
const (
	metadataTraceparent = "traceparent"
	metadataTracestate  = "tracestate"
)

// Options are the options of a [Publisher]. The zero value is useful.
type Options struct {
	// Topic returns the topic for an effect. Nil takes the effect's Kind as the topic.
	Topic func(p relay.Publication) string
}

// A Publisher is a [relay.Publisher] that hands effects to a publisher of Watermill.
type Publisher struct {
	to message.Publisher
	o  Options
}

var _ relay.Publisher = (*Publisher)(nil)

// New returns a publisher.
func New(to message.Publisher, o Options) *Publisher {
	if o.Topic == nil {
		o.Topic = func(p relay.Publication) string { return p.Effect.Kind }
	}
	return &Publisher{to, o}
}

// Publish implements [relay.Publisher].
func (p *Publisher) Publish(ctx context.Context, pub relay.Publication) error {
	topic := p.o.Topic(pub)
	if topic == "" {
		return relay.Never(errors.New("watermill: the effect has no topic"))
	}
	payload := pub.Effect.Payload
	msg := message.NewMessageWithContext(ctx, pub.ID, payload.Bytes)
	msg.Metadata = message.Metadata{
		MetadataOwner:         pub.Owner,
		MetadataEffect:        pub.Effect.ID,
		MetadataKind:          pub.Effect.Kind,
		MetadataSchemaVersion: strconv.FormatUint(uint64(payload.SchemaVersion), 10),
		MetadataCodecVersion:  strconv.FormatUint(uint64(payload.CodecVersion), 10),
	}
	if key := broker.MessageKey(pub); key != "" {
		msg.Metadata.Set(MetadataKey, key)
	}
	maps.Copy(msg.Metadata, broker.EscapedHeaders(pub)) // the broker may be NATS
	traceparent, tracestate := relay.TraceHeaders(ctx, pub)
	if traceparent != "" {
		msg.Metadata.Set(metadataTraceparent, traceparent)
	}
	if tracestate != "" {
		msg.Metadata.Set(metadataTracestate, tracestate)
	}
	return p.to.Publish(topic, msg)
}
