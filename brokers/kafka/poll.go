package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/countersign/countersign/internal/broker"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// pollSize is how many records one poll takes from the client's buffer.
const pollSize = 256

// poll waits for records until polling ends, and adds them to their partitions. polling is derived from ctx.
func (s *session) poll(ctx, polling context.Context) {
	fetches := s.client.PollRecords(polling, pollSize)
	rewound := s.rewindAfterLosses(ctx, fetches)
	s.client.AllowRebalance() // for a client with BlockRebalanceOnPoll
	fetches.EachTopic(func(topic kgo.FetchTopic) {
		for _, fetched := range topic.Partitions {
			if !rewound[partitionID{topic: topic.Topic, number: fetched.Partition}] {
				s.addRecords(ctx, topic, fetched)
			}
		}
	})
	recreated := map[string]bool{}
	fetches.EachError(func(topic string, number int32, err error) {
		if errors.Is(err, kerr.UnknownTopicID) {
			recreated[topic] = true
		} else {
			s.noteError(polling, partitionID{topic: topic, number: number}, err)
		}
	})
	for topic := range recreated {
		s.restartTopic(ctx, topic)
	}
}

func (s *session) addRecords(ctx context.Context, topic kgo.FetchTopic, fetched kgo.FetchPartition) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(fetched.Records) == 0 || s.isStopped {
		return
	}
	first := fetched.Records[0].Offset
	p := s.partitionFrom(partitionID{topic: topic.Topic, number: fetched.Partition}, topic.TopicID, first)
	s.reportDeleted(ctx, p, fetched.LogStartOffset, first)
	for _, r := range fetched.Records {
		s.offer(p.add(r))
	}
	if last := fetched.Records[len(fetched.Records)-1]; last.Attrs.IsTransactional() && fetched.HighWatermark == last.Offset+2 {
		p.afterMarker = fetched.HighWatermark
	}
	if p.open.Len() == 0 { // they were all markers of transactions
		s.requestCommit()
	}
}

// partitionFrom returns the partition to which records from the offset first on can be added. The caller holds mu.
func (s *session) partitionFrom(id partitionID, topicID [16]byte, first int64) *partition {
	old := s.partitions[id]
	if old != nil && first >= old.next.Offset && !old.isOfOtherTopic(topicID) {
		return old
	}
	p := newPartition(id, topicID)
	if old != nil {
		s.drop(old)
	}
	// The client goes back after a rebalance, and if the broker has lost the end of its log. It won't
	// fetch the records before that point again.
	if old != nil && !old.isOfOtherTopic(topicID) {
		for e := range old.entries {
			if e.record.Offset < first {
				s.offer(p.add(e.record))
			}
		}
		p.next.Offset = first
	}
	s.partitions[id] = p
	s.requestCommit()
	return p
}

// isOfOtherTopic reports whether the partition belongs to an earlier topic of the same name.
func (p *partition) isOfOtherTopic(topicID [16]byte) bool { return areOtherTopics(p.topicID, topicID) }

// areOtherTopics reports whether two ids of topics are known, and differ.
func areOtherTopics(a, b [16]byte) bool {
	var unknown [16]byte
	return a != b && a != unknown && b != unknown
}

// reportDeleted logs the offsets that the client has skipped because the log begins after them. It
// says nothing of that itself. Other gaps come from compaction and transactions.
func (s *session) reportDeleted(ctx context.Context, p *partition, logStart, first int64) {
	expected := max(p.next.Offset, p.afterMarker)
	if min(logStart, first) <= expected {
		return
	}
	// Another member may have read them. A group that has never committed has missed nothing.
	committed, hasCommitted := s.client.CommittedOffsets()[p.id.topic][p.id.number]
	if hasCommitted {
		expected = max(expected, committed.Offset)
	}
	if missing := min(logStart, first) - expected; missing > 0 && (hasCommitted || expected > 0) {
		s.log.ErrorContext(ctx, "kafka: the broker has deleted records before they were read",
			"delivery", p.id.position(expected), "reason", fmt.Sprintf("%d offsets from here on are gone: raise the topic's retention", missing))
	}
}

// noteError ends the session if the client has given up, and logs the errors that it retries.
func (s *session) noteError(ctx context.Context, id partitionID, err error) {
	if ctx.Err() != nil && errors.Is(err, ctx.Err()) {
		return
	}
	if id.topic != "" {
		err = fmt.Errorf("partition %d of %s: %w", id.number, id.topic, err)
	}
	_, isStuck := errors.AsType[*kgo.ErrDecompressTooLarge](err)
	if isStuck || errors.Is(err, kgo.ErrClientClosed) || errors.Is(err, kerr.OffsetOutOfRange) || errors.Is(err, kerr.FencedInstanceID) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.ended = broker.Closed(module, err)
		return
	}
	s.log.ErrorContext(ctx, "kafka: fetching has failed", "error", err)
}

// restartTopic reads a topic anew whose id the broker doesn't know any more. Until it is purged, the client
// refuses a new topic of that name.
func (s *session) restartTopic(ctx context.Context, topic string) {
	s.log.WarnContext(ctx, "kafka: a topic was deleted, and is read again when it exists", "reason", topic+" has lost its id")
	s.mu.Lock()
	for id, p := range s.partitions {
		if id.topic == topic {
			s.drop(p)
		}
	}
	s.mu.Unlock()
	s.client.PurgeTopicsFromConsuming(topic)
	s.client.consumeAgain(topic)
}
