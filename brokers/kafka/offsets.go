package kafka

import (
	"context"
	"errors"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// logEnd makes listOffsets ask for the end of a log. A time in Unix milliseconds asks for the first offset from then on.
const logEnd = -1

// The isolation levels of Kafka's protocol. The end of a log is its high watermark for the first, and the start of its
// oldest open transaction for the second.
const (
	readUncommitted int8 = 0
	readCommitted   int8 = 1
)

// listOffsets asks the leaders of the partitions for an offset. The result lacks those that have not answered.
func (c *client) listOffsets(ctx context.Context, ids []partitionID, at int64, isolation int8) map[partitionID]int64 {
	if len(ids) == 0 {
		return nil
	}
	byTopic := map[string][]kmsg.ListOffsetsRequestTopicPartition{}
	for _, id := range ids {
		p := kmsg.NewListOffsetsRequestTopicPartition()
		p.Partition = id.number
		p.Timestamp = at
		byTopic[id.topic] = append(byTopic[id.topic], p)
	}
	request := kmsg.NewPtrListOffsetsRequest()
	request.IsolationLevel = isolation
	for name, partitions := range byTopic {
		topic := kmsg.NewListOffsetsRequestTopic()
		topic.Topic = name
		topic.Partitions = partitions
		request.Topics = append(request.Topics, topic)
	}
	offsets := map[partitionID]int64{}
	for _, shard := range c.RequestSharded(ctx, request) {
		response, ok := shard.Resp.(*kmsg.ListOffsetsResponse)
		if !ok || shard.Err != nil {
			continue
		}
		for _, topic := range response.Topics {
			for _, p := range topic.Partitions {
				if p.ErrorCode == 0 && p.Offset >= 0 {
					offsets[partitionID{topic: topic.Topic, number: p.Partition}] = p.Offset
				}
			}
		}
	}
	return offsets
}

// describeTopic asks a broker for the id and the partitions of a topic. It does not use the client's cache.
func (c *client) describeTopic(ctx context.Context, name string) (kmsg.MetadataResponseTopic, error) {
	topic := kmsg.NewMetadataRequestTopic()
	topic.Topic = &name
	request := kmsg.NewPtrMetadataRequest()
	request.Topics = append(request.Topics, topic)
	response, err := request.RequestWith(ctx, c)
	if err != nil {
		return kmsg.MetadataResponseTopic{}, err
	}
	if len(response.Topics) != 1 {
		return kmsg.MetadataResponseTopic{}, errors.New("kafka: the broker has not described the topic")
	}
	return response.Topics[0], kerr.ErrorForCode(response.Topics[0].ErrorCode)
}

func findPartition(topic kmsg.MetadataResponseTopic, number int32) (p kmsg.MetadataResponseTopicPartition, isFound bool) {
	for _, p := range topic.Partitions {
		if p.Partition == number {
			return p, true
		}
	}
	return p, false
}
