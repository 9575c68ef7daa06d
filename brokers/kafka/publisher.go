package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"sync"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/relay"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Options are the options of a [Publisher]. The zero value is useful.
type Options struct {
	// Topic returns the topic for a publication. Nil takes its Kind as the topic. The messages of a key keep their
	// order only within a topic, so return one topic for all kinds that must stay in order.
	Topic func(p relay.Publication) string

	// Prepare can edit a record before each attempt, for example to add the Headers that its consumer needs, or to make
	// it a tombstone by setting its Value to nil. r has its Topic, its Key, and a copy of the payload as its Value.
	// Records keep their order only if they have the same Topic and Key.
	//
	// Afterwards the publisher adds its own headers, and drops yours that begin with "Countersign-". It doesn't change
	// a slice that you assign to Headers, so records can share one. A record that the broker refuses as invalid is
	// parked, such as one without a Key for a compacted topic. A refused Timestamp parks it only if Prepare has set
	// that, so leave it zero instead of reading the clock.
	//
	// Prepare is called concurrently, and must give a publication the same body in each attempt. Its error or panic
	// counts as one of Publish, so the message is retried unless the error is from [relay.Never] or [relay.Rejected].
	Prepare func(ctx context.Context, p relay.Publication, r *kgo.Record) error
}

// A Publisher is a [relay.Publisher] for Kafka. Each publication becomes one record, whose value is the payload. A nil
// or empty payload is an empty value: only [Options].Prepare can make a tombstone. The record's key is the key of a
// message, or the owner of an effect, so those with the same one keep their order within a topic.
//
//   - Publish returns nil when all in-sync replicas have the record. After a crash, a timeout or a purge of
//     its topic it can be written again, with the same [HeaderID].
//   - A publication is parked only if its topic's name is invalid, if it is larger than the client or the topic allows,
//     or if the broker refuses a prepared record as invalid. Everything else is retried, for example if the broker is
//     away, the topic doesn't exist yet, or the host's clock is wrong.
//   - A topic that is deleted and created again is found again. A broker can then confirm a record without storing it,
//     most of all before Kafka 4.1. Publish sees that by the offset, and sends the record again.
//
// The defaults of the client are safe. With RequiredAcks other than AllISRAcks, a TransactionalID, ManualFlushing,
// DefaultProduceTopicAlways, or a RecordPartitioner that ignores keys, Publish sends nothing and returns a
// [*countersign.MalformedError].
type Publisher struct {
	client *kgo.Client
	o      Options
	check  func() error
}

var _ relay.Publisher = (*Publisher)(nil)

// New returns a publisher. The client stays yours to close.
//
// Give it a client without a ConsumerGroup. One with a group takes partitions even in a process that runs no consumer.
// If it has no [Source], and its records wait unread for its RebalanceTimeout, a warning goes to [log/slog.Default].
func New(client *kgo.Client, o Options) *Publisher {
	if client != nil {
		clientOf(client).watchUnread()
	}
	if o.Topic == nil {
		o.Topic = func(p relay.Publication) string { return p.Effect.Kind }
	}
	check := sync.OnceValue(func() error {
		if client == nil {
			return &countersign.MalformedError{Field: "client", Reason: "is nil: pass the result of kgo.NewClient to kafka.New"}
		}
		return checkPublisher(clientOf(client))
	})
	return &Publisher{client: client, o: o, check: check}
}

// Publish implements [relay.Publisher].
func (p *Publisher) Publish(ctx context.Context, pub relay.Publication) error {
	if p.check == nil {
		return &countersign.MalformedError{Field: "publisher", Reason: "was not made by kafka.New: call that with your client"}
	}
	if err := p.check(); err != nil {
		return err
	}
	headers := broker.Headers(ctx, pub)
	record, err := p.newRecord(ctx, pub, headers)
	if err != nil {
		return err
	}
	if !isTopicName(record.Topic) {
		return relay.Never(&countersign.MalformedError{Field: "topic", Reason: fmt.Sprintf("%.300q is not a valid name: use only letters, digits, dots, - and _ in the Kind, or choose the topic with kafka.Options.Topic", record.Topic)})
	}
	c := clientOf(p.client)
	prepared := record.Headers
	record.Headers = slices.Concat(prepared, recordHeaders(headers))
	err = c.produce(ctx, record, p.isRefusal)
	if isTooLarge(err) && broker.RemoveTrace(headers) {
		record.Headers = slices.Concat(prepared, recordHeaders(headers))
		err = c.produce(ctx, record, p.isRefusal)
	}
	if isTooLarge(err) {
		return c.parkIfTooLarge(ctx, &record, framing+len(prepared)*headerFraming, err)
	}
	if p.isRefusal(err) && !isWrongClock(&record, err) {
		return relay.Never(fmt.Errorf("kafka: the broker refuses the prepared record for %s: %w", record.Topic, err))
	}
	if err != nil {
		return fmt.Errorf("kafka: no broker has confirmed the record for %s: %w", record.Topic, err)
	}
	return nil
}

// newRecord returns the record for a publication, as [Options].Prepare has left it. It lacks own, the headers that the
// publisher adds.
func (p *Publisher) newRecord(ctx context.Context, pub relay.Publication, own map[string]string) (kgo.Record, error) {
	record := kgo.Record{
		Topic:   p.o.Topic(pub),
		Value:   append([]byte{}, pub.Effect.Payload.Bytes...), // never nil, which would be a tombstone
		Headers: []kgo.RecordHeader{},
	}
	if key := broker.OrderKey(pub); key != "" {
		record.Key = []byte(key)
	}
	if p.o.Prepare == nil {
		return record, nil
	}
	if err := p.o.Prepare(ctx, pub, &record); err != nil {
		return kgo.Record{}, err
	}
	isReserved := func(h kgo.RecordHeader) bool { return broker.IsReserved(h.Key, own) }
	record.Headers = slices.DeleteFunc(slices.Clone(record.Headers), isReserved) // other records can share the slice
	return record, nil
}

// isRefusal reports whether an error can be a reason to park a record.
func (p *Publisher) isRefusal(err error) bool {
	return isTooLarge(err) || p.o.Prepare != nil && isInvalid(err)
}

// isWrongClock reports whether the broker has refused a time that the client has set. A retry gets a new one, so the
// record goes through as soon as the clocks agree.
func isWrongClock(prepared *kgo.Record, err error) bool {
	return prepared.Timestamp.IsZero() && errors.Is(err, kerr.InvalidTimestamp)
}

func recordHeaders(headers map[string]string) []kgo.RecordHeader {
	list := make([]kgo.RecordHeader, 0, len(headers))
	for _, name := range slices.Sorted(maps.Keys(headers)) {
		list = append(list, kgo.RecordHeader{Key: name, Value: []byte(headers[name])})
	}
	return list
}

const (
	// framing is more than the bytes that a batch with one of our records has besides the record's own.
	framing = 256
	// headerFraming is what each prepared header can add to that: the lengths of its name and of its value.
	headerFraming = 8
)

// parkIfTooLarge parks a record that was refused for its size, unless it fits with its overhead. Then it has shared a
// batch with records that the user has produced on the same client.
func (c *client) parkIfTooLarge(ctx context.Context, r *kgo.Record, overhead int, refusal error) error {
	size := sizeOf(r)
	limit := int(option[func(string) int32](c, kgo.ProducerBatchMaxBytesFn)(r.Topic))
	if buffer := int(option[int64](c, kgo.MaxBufferedBytes)); buffer > 0 {
		limit = min(limit, buffer)
	}
	if size+overhead > limit {
		return broker.TooLarge(size, limit, refusal)
	}
	setting, _ := c.topicSetting(ctx, r.Topic, "max.message.bytes")
	limit, _ = strconv.Atoi(setting) // 0 if the broker doesn't say
	if size+overhead > limit {
		return broker.TooLarge(size, limit, refusal)
	}
	return refusal
}
