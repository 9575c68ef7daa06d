package kafka

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"sync/atomic"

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

// sendUntilStored sends a record until a confirmation counts: see [producedTopic.accept]. The caller holds
// topic.sending.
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

// A broker can confirm a record without storing it. A purge of the topic, ours or the user's, makes the client start its
// sequence numbers again under the same producer id. If they match one of that producer's last batches in the partition,
// the broker takes the record for a repetition, and answers with the offset of the old batch. A topic that was created
// again can have such batches: before Kafka 4.1, records name their topic, and reach the new one until the client notices.
//
// So a confirmation counts only if its offset is not below the end that the partition had before the record was sent.
// Otherwise the record is sent again, with the next sequence number. That can store it twice, for example when it was
// the first one in a new topic whose predecessor was longer.

// rememberedBatches is how many batches of a producer a partition keeps the sequence numbers of.
const rememberedBatches = 5

// unknownEnd is the end of a partition for which no confirmation counts.
const unknownEnd = math.MaxInt64

// logEnds has an offset for each partition of a topic, below which no new record is stored. A value never changes.
type logEnds struct {
	known  []int64 // by partition
	others int64   // of the partitions after these
}

func (e logEnds) of(partition int32) int64 {
	if int(partition) < len(e.known) {
		return e.known[partition]
	}
	return e.others
}

func (e logEnds) with(partition int32, end int64) logEnds {
	e.known = slices.Clone(e.known)
	for int(partition) >= len(e.known) {
		e.known = append(e.known, e.others)
	}
	e.known[partition] = end
	return e
}

// A producedTopic is what all publishers and sources on a client know of a topic that they write to.
type producedTopic struct {
	sending sync.RWMutex // is held for writing while a record is sent alone, and to lower an end
	senders atomic.Int32 // that hold sending, or wait for it

	mu           sync.Mutex
	ends         logEnds
	lacksOffsets bool // the service confirms all records with the same offset, so the ends tell nothing
}

func (c *client) producedTopic(name string) *producedTopic {
	topic, isKnown := c.produced.Load(name)
	if !isKnown {
		topic, _ = c.produced.LoadOrStore(name, new(producedTopic))
	}
	return topic.(*producedTopic)
}

func (t *producedTopic) loadEnds() logEnds {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.ends
}

func (t *producedTopic) storeEnds(ends logEnds) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ends = ends
}

// accept reports whether the confirmation of a record counts. before are the ends from before it was sent.
func (t *producedTopic) accept(confirmed *kgo.Record, before logEnds) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.lacksOffsets {
		return true
	}
	if confirmed.Offset < before.of(confirmed.Partition) {
		return false
	}
	if confirmed.Offset >= t.ends.of(confirmed.Partition) {
		t.ends = t.ends.with(confirmed.Partition, confirmed.Offset+1)
	}
	return true
}

// trust takes a confirmation that is below the known end as true. first is the offset of an earlier confirmation.
func (t *producedTopic) trust(confirmed *kgo.Record, first int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.ends = t.ends.with(confirmed.Partition, confirmed.Offset+1)
	t.lacksOffsets = confirmed.Offset == first
}

// readEnds asks for the ends of a topic's partitions. Those that it does not get are unknown.
func (c *client) readEnds(ctx context.Context, name string) logEnds {
	ends := logEnds{others: unknownEnd}
	topic, err := c.describeTopic(ctx, name)
	if err != nil {
		return ends
	}
	ids := make([]partitionID, len(topic.Partitions))
	ends.known = make([]int64, len(topic.Partitions))
	for i := range ids {
		ids[i] = partitionID{topic: name, number: int32(i)} //nolint:gosec // the protocol counts them in 32 bits
	}
	listed := c.listOffsets(ctx, ids, logEnd, readUncommitted)
	for i, id := range ids {
		end, isListed := listed[id]
		if !isListed {
			end = unknownEnd
		}
		ends.known[i] = end
	}
	return ends
}

// correctEnd asks for the end of the partition that has confirmed a record with an old offset. The known one may belong to
// an earlier topic. The caller holds topic.sending.
func (c *client) correctEnd(ctx context.Context, topic *producedTopic, confirmed *kgo.Record) {
	id := partitionID{topic: confirmed.Topic, number: confirmed.Partition}
	if end, isListed := c.listOffsets(ctx, []partitionID{id}, logEnd, readUncommitted)[id]; isListed {
		topic.storeEnds(topic.loadEnds().with(id.number, end))
	}
}
