package kafka

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// resetTimeout is how long the source asks where a log was cut. Without an answer it reads the partition again.
const resetTimeout = 10 * time.Second

// rewindAfterLosses moves the client back to the start of the partitions in which it could skip records, and returns them.
// Their records in these fetches must be ignored.
//
// If a broker has lost the end of a log, new records take the lost offsets. The client asks where the two logs part. If
// the broker can't say, the client's default is to resume by timestamp, which passes over new records with old times.
func (s *session) rewindAfterLosses(ctx context.Context, fetches kgo.Fetches) (rewound map[partitionID]bool) {
	fetches.EachError(func(topic string, number int32, err error) {
		loss, isLoss := errors.AsType[*kgo.ErrDataLoss](err)
		if !isLoss || !resumesByTime(option[kgo.Offset](s.client, kgo.ConsumeResetOffset)) {
			return
		}
		asking, cancel := context.WithTimeout(ctx, resetTimeout)
		defer cancel()
		if s.client.isLocated(asking, loss) {
			return
		}
		id := partitionID{topic: topic, number: number}
		start := s.client.startOffset(asking, id)
		if start >= loss.ResetTo {
			return
		}
		s.client.SetOffsets(map[string]map[int32]kgo.EpochOffset{topic: {number: {Epoch: -1, Offset: start}}})
		s.log.WarnContext(ctx, "kafka: a partition is read again from its start", "delivery", id.position(start),
			"reason", "the broker has lost the end of its log, and can't say from where")
		if rewound == nil {
			rewound = map[partitionID]bool{}
		}
		rewound[id] = true
	})
	return rewound
}

func resumesByTime(reset kgo.Offset) bool {
	return reset.EpochOffset().Offset == kgo.RewindOffset(0).EpochOffset().Offset
}

// isLocated reports whether the client has resumed exactly where a new leader's log parts from the one that it has read.
// The error does not tell, so this asks the broker again.
func (c *client) isLocated(ctx context.Context, loss *kgo.ErrDataLoss) bool {
	topic, _ := c.describeTopic(ctx, loss.Topic) // after an error it has no partitions
	current, isFound := findPartition(topic, loss.Partition)
	if !isFound || loss.ConsumedToEpoch < 0 || current.LeaderEpoch <= loss.ConsumedToEpoch {
		return false
	}
	partition := kmsg.NewOffsetForLeaderEpochRequestTopicPartition()
	partition.Partition = loss.Partition
	partition.LeaderEpoch = loss.ConsumedToEpoch
	requested := kmsg.NewOffsetForLeaderEpochRequestTopic()
	requested.Topic = loss.Topic
	requested.Partitions = append(requested.Partitions, partition)
	request := kmsg.NewPtrOffsetForLeaderEpochRequest()
	request.ReplicaID = -1 // a consumer
	request.Topics = append(request.Topics, requested)
	response, err := request.RequestWith(ctx, c)
	if err != nil || len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 {
		return false
	}
	answer := response.Topics[0].Partitions[0]
	return answer.ErrorCode == 0 && answer.EndOffset >= loss.ResetTo
}

// startOffset returns where the client's ConsumeStartOffset begins a partition, or 0 if that is not known. If the log
// begins later, the client finds its start.
func (c *client) startOffset(ctx context.Context, id partitionID) int64 {
	start := option[kgo.Offset](c, kgo.ConsumeStartOffset)
	at := start.EpochOffset().Offset
	if start == kgo.NewOffset().AfterMilli(at) {
		return c.listOffsets(ctx, []partitionID{id}, at, readCommitted)[id]
	}
	return max(at, 0)
}
