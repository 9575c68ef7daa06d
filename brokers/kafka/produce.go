package kafka

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// produce writes a record, and returns nil when all in-sync replicas have it. If ctx ends first, the
// record may still be written: the client does not give up a record that it has sent.
//
// The broker refuses a whole batch for one bad record. So after an error for which isRefusal is true, produce sends the
// record again without those of its other callers, and returns that result.
func (c *client) produce(ctx context.Context, r kgo.Record, isRefusal func(error) bool) error {
	done := make(chan error, 1)
	go func() { done <- c.produceAndWait(ctx, r, isRefusal) }()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (c *client) produceAndWait(ctx context.Context, r kgo.Record, isRefusal func(error) bool) error {
	topic := c.producedTopic(r.Topic)
	topic.senders.Add(1)
	defer topic.senders.Add(-1)

	topic.sending.RLock()
	confirmed, err := c.send(ctx, topic, r)
	topic.sending.RUnlock()
	if !isRefusal(err) && !errors.Is(err, kerr.UnknownTopicID) && !errors.Is(err, errOldOffset) {
		return err
	}

	// If a batch is refused, all its records fail, and those behind it. So try this one alone.
	topic.sending.Lock()
	defer topic.sending.Unlock()
	if errors.Is(err, errOldOffset) {
		c.correctEnd(ctx, topic, confirmed)
	}
	err = c.sendUntilStored(ctx, topic, r)
	if errors.Is(err, kerr.UnknownTopicID) {
		c.purge(ctx, topic, r.Topic)
		err = c.sendUntilStored(ctx, topic, r)
	}
	return err
}

var errOldOffset = errors.New("kafka: the broker has confirmed the record with the offset of an older one")

// send sends a record once. It returns the record with its partition and offset, also with errOldOffset.
func (c *client) send(ctx context.Context, topic *producedTopic, r kgo.Record) (*kgo.Record, error) {
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	before := topic.loadEnds()
	if err := c.ProduceSync(ctx, &r).FirstErr(); err != nil {
		return nil, err
	}
	hasSequence := r.ProducerID >= 0
	if hasSequence && !topic.accept(&r, before) {
		return &r, errOldOffset
	}
	return &r, nil
}

// sendUntilStored sends a record until a confirmation counts: see confirm.go. The caller holds topic.sending.
func (c *client) sendUntilStored(ctx context.Context, topic *producedTopic, r kgo.Record) error {
	doubted := map[int32][]int64{} // offsets by partition, which can change for a record without a key
	for {
		confirmed, err := c.send(ctx, topic, r)
		if !errors.Is(err, errOldOffset) {
			return err
		}
		if earlier := doubted[confirmed.Partition]; len(earlier) == rememberedBatches { // no old batch is left to match
			topic.trust(confirmed, earlier[0])
			return nil
		}
		doubted[confirmed.Partition] = append(doubted[confirmed.Partition], confirmed.Offset)
		c.correctEnd(ctx, topic, confirmed)
	}
}

// purge makes the client accept a topic that was created again. The caller holds topic.sending.
func (c *client) purge(ctx context.Context, topic *producedTopic, name string) {
	c.PurgeTopicsFromProducing(name)
	if topic.senders.Load() > 1 {
		// The client has failed the records of the others, but a request with them may still be on its way. So the end
		// of a partition can be trusted only after it has answered a later request.
		topic.storeEnds(logEnds{others: unknownEnd})
		return
	}
	topic.storeEnds(c.readEnds(ctx, name))
}

func isTooLarge(err error) bool {
	return errors.Is(err, kerr.MessageTooLarge) || errors.Is(err, kerr.RecordListTooLarge)
}

// isInvalid reports whether the broker has refused a record for its content: a missing key on a compacted topic, for
// example, or a timestamp that is too far from the broker's time.
func isInvalid(err error) bool {
	return errors.Is(err, kerr.InvalidRecord) || errors.Is(err, kerr.InvalidTimestamp)
}

// sizeOf returns the number of bytes in a record's key, value and headers.
func sizeOf(r *kgo.Record) int {
	size := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}
