package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// commitEvery is the shortest time between two commits.
	commitEvery   = 100 * time.Millisecond
	commitTimeout = 30 * time.Second
	// finalCommits is how often the last commit is tried. A rebalance can make one fail.
	finalCommits = 3
)

func (s *session) requestCommit() {
	select {
	case s.moved <- struct{}{}:
	default:
	}
}

// keepCommitting commits whenever that is requested, until ctx ends. It logs the first of a series of failures.
func (s *session) keepCommitting(ctx context.Context) {
	isFailing := false
	for {
		select {
		case <-s.moved:
		case <-ctx.Done():
			return
		}
		err := s.commit(ctx)
		pause := commitEvery
		if err != nil {
			pause = time.Second
			s.requestCommit()
		}
		if err != nil && !isFailing && !isRebalance(err) && ctx.Err() == nil {
			s.log.WarnContext(ctx, "kafka: a commit has failed, and is tried again", "error", err)
		}
		isFailing = err != nil && !isRebalance(err)
		_ = runner.Sleep(ctx, pause)
	}
}

func isRebalance(err error) bool {
	return errors.Is(err, kerr.RebalanceInProgress) || errors.Is(err, kerr.IllegalGeneration)
}

func (s *session) commitAtEnd(ctx context.Context) error {
	err := s.commit(ctx)
	for range finalCommits - 1 {
		if !isRebalance(err) || runner.Sleep(ctx, commitEvery) != nil {
			break
		}
		err = s.commit(ctx)
	}
	if err != nil {
		return fmt.Errorf("kafka: commit: %w", err)
	}
	return nil
}

// A dueOffset is an offset that is safe to commit, and not committed yet.
type dueOffset struct {
	topicID   [16]byte // that the offset belongs to
	offset    kgo.EpochOffset
	partition *partition // nil for an offset after markers, which the partition does not know
}

// dueOffsets leaves out revoked partitions, where a commit could undo one of the new owner.
func (s *session) dueOffsets() map[partitionID]dueOffset {
	s.mu.Lock()
	defer s.mu.Unlock()
	owned := s.client.ownedPartitions()
	due := map[partitionID]dueOffset{}
	for id, p := range s.partitions {
		if safe := p.safeOffset(); owned[id] && safe.Offset != p.committed {
			due[id] = dueOffset{topicID: p.topicID, offset: safe, partition: p}
		}
	}
	return due
}

// commit commits the offsets that are due.
func (s *session) commit(ctx context.Context) error {
	s.committing.Lock()
	defer s.committing.Unlock()
	due := s.dueOffsets()
	if err := s.client.commit(ctx, due); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range due {
		d.partition.committed = d.offset.Offset
	}
	return nil
}

func (c *client) commit(ctx context.Context, due map[partitionID]dueOffset) error {
	if len(due) == 0 {
		return nil
	}
	offsets := map[string]map[int32]kgo.EpochOffset{}
	for id, d := range due {
		if offsets[id.topic] == nil {
			offsets[id.topic] = map[int32]kgo.EpochOffset{}
		}
		offsets[id.topic][id.number] = d.offset
	}
	ctx, cancel := context.WithTimeout(ctx, commitTimeout)
	defer cancel()
	ctx = kgo.PreCommitFnContext(ctx, func(request *kmsg.OffsetCommitRequest) error {
		removeOutdated(request, due)
		return nil
	})
	var failure error
	c.CommitOffsetsSync(ctx, offsets, func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, response *kmsg.OffsetCommitResponse, err error) {
		failure = err
		if err == nil {
			failure = firstError(response)
		}
	})
	return failure
}

// removeOutdated removes offsets that belong to an earlier topic of the same name. They would skip
// records of the new one.
func removeOutdated(request *kmsg.OffsetCommitRequest, due map[partitionID]dueOffset) {
	for i := range request.Topics {
		topic := &request.Topics[i]
		topic.Partitions = slices.DeleteFunc(topic.Partitions, func(p kmsg.OffsetCommitRequestTopicPartition) bool {
			return areOtherTopics(due[partitionID{topic: topic.Topic, number: p.Partition}].topicID, topic.TopicID)
		})
	}
}

func firstError(response *kmsg.OffsetCommitResponse) error {
	for _, topic := range response.Topics {
		for _, p := range topic.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return fmt.Errorf("partition %d of %s: %w", p.Partition, topic.Topic, err)
			}
		}
	}
	return nil
}
