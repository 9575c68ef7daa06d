package kafka

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"iter"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/internal/repeat"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

func (s *source) message(e *entry, hasStore bool) ack.Message {
	r := e.record
	m := broker.ReadHeaders(headerTexts(r))
	if hasStore { // a loop of the user's may compare whole messages
		describe(&m, r)
	}
	m.ID = e.partition.id.position(r.Offset)
	m.ReceiveCount = e.deliveries
	// ExpiresAt stays zero. Retention deletes whole segments, long after a record's own time or never, and a failing record
	// waits in this process. For the case of a crash, the consumer keeps its body in the store meanwhile.
	m.Keeper = s.keeper(hasStore)
	if r.Timestamp.UnixMilli() > 0 { // -1 means that the record has none
		m.PublishedAt = r.Timestamp
	}
	m.Payload = r.Value
	if s.o.Payload != nil {
		m.Payload = s.o.Payload(r)
	}
	m.Payload = bytes.Clone(m.Payload) // the record is needed again if a handler changes it and fails
	m.Key = s.keyOf(r, m.Key)
	if m.Key == "" {
		m.Key = m.ID
		m.IDIsPosition = true
	}
	return m
}

// describe sets the fields by which a handler tells messages apart.
func describe(m *ack.Message, r *kgo.Record) {
	m.Kind = cmp.Or(m.Kind, originalTopic(r), r.Topic)
	m.Subject = r.Topic
	m.Headers = headersOf(r)
	m.OrderKey = cmp.Or(string(r.Key), broker.ReadOrderKey(headerTexts(r)))
	m.OrderedBySource = true
}

// originalTopic returns the topic from which a dead letter was copied, or "".
func originalTopic(r *kgo.Record) string {
	for name, value := range headerTexts(r) {
		if name == HeaderOrigin {
			topic, _, _ := strings.Cut(value, "/")
			return topic
		}
	}
	return ""
}

func headerTexts(r *kgo.Record) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		for _, h := range r.Headers {
			if !yield(h.Key, string(h.Value)) {
				return
			}
		}
	}
}

func headersOf(r *kgo.Record) ack.Headers {
	var headers ack.Headers
	for _, h := range r.Headers {
		headers = append(headers, ack.Header{Name: h.Key, Value: h.Value})
	}
	return headers
}

// keeper returns who keeps a rejected record. A loop of the user's gets the zero value for a dead-letter topic: it has no
// store that would make a second copy, and may compare whole messages.
func (s *source) keeper(hasStore bool) ack.Keeper {
	if s.o.DeadLetter != "" && !hasStore {
		return ack.KeptByStore
	}
	return broker.Keeper(s.o.DeadLetter != "", s.o.DropRejected)
}

type delivery struct {
	session    *session
	entry      *entry
	message    ack.Message
	deadLetter string // empty if rejected records are not copied

	isAnswered atomic.Bool // a second answer must not touch the entry, which may be delivered again
}

func (d *delivery) Message() ack.Message { return d.message }

var _ ack.EnvelopeDelivery = (*delivery)(nil)

func (d *delivery) Envelope() ack.Envelope {
	r := d.entry.record
	return ack.Envelope{Subject: r.Topic, RoutingKey: r.Key, Headers: headersOf(r), Body: r.Value}
}

func (d *delivery) Ack(context.Context) (bool, error) {
	if !d.isAnswered.Swap(true) {
		d.session.settle(d.entry)
	}
	return false, nil
}

func (d *delivery) Nack(_ context.Context, _ string, delay time.Duration) error {
	if !d.isAnswered.Swap(true) {
		d.session.retry(d.entry, delay)
	}
	return nil
}

// Extend has nothing to do: the client keeps its partitions for as long as it sends heartbeats.
func (*delivery) Extend(context.Context) error { return nil }

func (d *delivery) Reject(ctx context.Context, reason string) error {
	if d.isAnswered.Swap(true) {
		return nil
	}
	if err := d.copyToDeadLetters(ctx, reason); err != nil {
		d.session.log.ErrorContext(ctx, "kafka: the dead-letter topic did not take a record, which will come again", "delivery", d.message.ID, "error", err)
		d.session.retry(d.entry, repeat.Delay(d.message.ReceiveCount, ack.FirstRetry, ack.LongestRetry))
		return fmt.Errorf("kafka: write to the dead-letter topic %s: %w", d.deadLetter, err)
	}
	d.session.settle(d.entry)
	return nil
}

func (d *delivery) copyToDeadLetters(ctx context.Context, reason string) error {
	if d.deadLetter == "" {
		return nil
	}
	original := d.entry.record
	added := map[string]string{HeaderID: d.message.Key, HeaderReason: broker.Reason(reason), HeaderOrigin: d.message.ID}
	if topic := originalTopic(original); topic != "" && broker.ReadKind(headerTexts(original)) == "" {
		added[HeaderKind] = topic // the header that says so is replaced
	}
	if id := senderIDOf(original); id != "" && id != d.message.Key {
		added[HeaderSenderID] = id
	}
	kept := slices.DeleteFunc(slices.Clone(original.Headers), func(h kgo.RecordHeader) bool {
		isID := strings.EqualFold(h.Key, HeaderID) || strings.EqualFold(h.Key, HeaderSenderID)
		return isID || h.Key == HeaderReason || h.Key == HeaderOrigin
	})
	// The copy gets a new timestamp. With the old one, retention could delete it at once.
	letter := kgo.Record{Topic: d.deadLetter, Key: original.Key, Value: original.Value, Headers: append(kept, recordHeaders(added)...)}
	err := d.session.client.produce(ctx, letter, isTooLarge)
	if isTooLarge(err) {
		letter.Headers = original.Headers
		err = d.session.client.produce(ctx, letter, isTooLarge)
	}
	// A record can be too large even for the topic that it came from: the broker counts compressed bytes, and the
	// client doesn't.
	if isTooLarge(err) || errors.Is(err, kerr.InvalidRecord) {
		return broker.KeepInStore(ctx, ack.Safe(err))
	}
	return err
}
