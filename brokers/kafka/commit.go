package kafka

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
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

// The marker that ends a transaction has an offset, and so has each aborted record. The client passes over them without
// telling. If they end a partition, the group's offset would stay before them, and when retention deletes them it would
// look as if records were lost. So the source fetches that end itself, and commits past it.

const (
	// The size of a fetch. Most partitions begin with a record that ends the search, so the first one is small. It grows
	// with each fetch that has only aborted records.
	firstFetchBytes   = 16 << 10
	largestFetchBytes = 8 << 20

	markerSearchTime = time.Minute // in the background
)

// A settledOffset is the committed offset of a partition that has no record to commit.
type settledOffset struct {
	topicID     [16]byte // zero if no record was fetched
	offset      int64
	afterMarker int64 // that of the partition
}

// settledOffsets returns the client's partitions in which all fetched records are settled and committed.
func (s *session) settledOffsets() map[partitionID]settledOffset {
	s.mu.Lock()
	defer s.mu.Unlock()
	settled := map[partitionID]settledOffset{}
	for topic, partitions := range s.client.CommittedOffsets() {
		for number, committed := range partitions {
			id := partitionID{topic: topic, number: number}
			switch p := s.partitions[id]; {
			case p == nil:
				settled[id] = settledOffset{offset: committed.Offset}
			case p.open.Len() == 0 && p.committed == p.next.Offset && p.committed <= committed.Offset:
				settled[id] = settledOffset{topicID: p.topicID, offset: committed.Offset, afterMarker: p.afterMarker}
			}
		}
	}
	return settled
}

// watchMarkers commits past the markers at the end of idle partitions, until ctx ends.
func (s *session) watchMarkers(ctx context.Context) {
	var before map[partitionID]settledOffset
	for runner.Sleep(ctx, s.client.watchPause()) == nil {
		settled := s.settledOffsets()
		idle := maps.Clone(settled)
		maps.DeleteFunc(idle, func(id partitionID, o settledOffset) bool { return before[id] != o })
		s.commitPastMarkers(ctx, idle, markerSearchTime)
		before = settled
	}
}

// lastSearchTime is how long a source that stops looks for markers. A fetch waits for the client's own, which has the same
// connection. Half of the time that ctx has is left for the rest of the stop.
func (c *client) lastSearchTime(ctx context.Context) time.Duration {
	most := option[time.Duration](c, kgo.FetchMaxWait) + 5*time.Second
	if deadline, hasDeadline := ctx.Deadline(); hasDeadline {
		return min(most, time.Until(deadline)/2)
	}
	return most
}

// commitPastMarkers moves settled offsets past the markers and aborted records that follow them, as far as it finds them
// within searchTime. It reports no failure, because it does not change which records are delivered.
func (s *session) commitPastMarkers(ctx context.Context, settled map[partitionID]settledOffset, searchTime time.Duration) {
	if len(settled) == 0 || searchTime <= 0 {
		return
	}
	searching, cancel := context.WithTimeout(ctx, searchTime)
	defer cancel()
	due := s.client.findMarkers(searching, settled)

	s.committing.Lock()
	defer s.committing.Unlock()
	current := s.settledOffsets() // a partition may have got records, or may have been revoked
	maps.DeleteFunc(due, func(id partitionID, _ dueOffset) bool {
		o, isSettled := current[id]
		return !isSettled || o != settled[id]
	})
	_ = s.client.commit(ctx, due)
}

// findMarkers returns the offsets to which settled ones can move. It searches the partitions at the same time, so that
// their fetches wait only once for the client's own.
func (c *client) findMarkers(ctx context.Context, settled map[partitionID]settledOffset) map[partitionID]dueOffset {
	ends := c.listOffsets(ctx, slices.Collect(maps.Keys(settled)), logEnd, readCommitted)
	maps.DeleteFunc(ends, func(id partitionID, end int64) bool { return end <= settled[id].offset })
	topics := map[string]kmsg.MetadataResponseTopic{}
	for id := range ends {
		if _, isKnown := topics[id.topic]; !isKnown {
			topics[id.topic], _ = c.describeTopic(ctx, id.topic) // after an error it has no partitions
		}
	}
	var searches sync.WaitGroup
	var mu sync.Mutex
	due := map[partitionID]dueOffset{}
	for id, end := range ends {
		from, topic := settled[id], topics[id.topic]
		if len(topic.Partitions) == 0 || areOtherTopics(from.topicID, topic.TopicID) {
			continue
		}
		searches.Go(func() {
			next := c.skipHidden(ctx, topic, id, max(from.offset, from.afterMarker), end)
			mu.Lock()
			defer mu.Unlock()
			if next.Offset > from.offset {
				due[id] = dueOffset{topicID: topic.TopicID, offset: next}
			}
		})
	}
	searches.Wait()
	return due
}

// skipHidden returns an offset up to end such that the partition has only markers and aborted records from offset to there.
func (c *client) skipHidden(ctx context.Context, topic kmsg.MetadataResponseTopic, id partitionID, offset, end int64) kgo.EpochOffset {
	next := kgo.EpochOffset{Epoch: -1, Offset: offset}
	for next.Offset < end {
		before := next.Offset
		for _, r := range c.fetch(ctx, topic, id, before) {
			if !r.Attrs.IsControl() {
				return next
			}
			next = kgo.EpochOffset{Epoch: r.LeaderEpoch, Offset: r.Offset + 1}
		}
		if next.Offset == before {
			break
		}
	}
	return next
}

// fetch returns the first committed records and markers from an offset on, beside the client's own fetches. It returns
// none after an error.
func (c *client) fetch(ctx context.Context, topic kmsg.MetadataResponseTopic, id partitionID, offset int64) []*kgo.Record {
	partition, isFound := findPartition(topic, id.number)
	if !isFound {
		return nil
	}
	options := kgo.ProcessFetchPartitionOpts{KeepControlRecords: true, Offset: offset, IsolationLevel: kgo.ReadCommitted()}
	for size := int32(firstFetchBytes); ; size = min(8*size, largestFetchBytes) { // until the aborted records are passed
		response, err := fetchRequest(topic, id, options.Offset, size).RequestWith(ctx, c.Broker(int(partition.Leader)))
		if err != nil || len(response.Topics) != 1 || len(response.Topics[0].Partitions) != 1 {
			return nil
		}
		fetched, next := kgo.ProcessFetchPartition(options, &response.Topics[0].Partitions[0], option[kgo.Decompressor](c, kgo.WithDecompressor), nil)
		if fetched.Err != nil || next <= options.Offset {
			return nil
		}
		if len(fetched.Records) > 0 {
			return fetched.Records
		}
		options.Offset = next
	}
}

func fetchRequest(topic kmsg.MetadataResponseTopic, id partitionID, offset int64, size int32) *kmsg.FetchRequest {
	partition := kmsg.NewFetchRequestTopicPartition()
	partition.Partition = id.number
	partition.FetchOffset = offset
	partition.PartitionMaxBytes = size
	requested := kmsg.NewFetchRequestTopic()
	requested.Topic = id.topic
	requested.TopicID = topic.TopicID
	requested.Partitions = append(requested.Partitions, partition)
	request := kmsg.NewPtrFetchRequest()
	request.IsolationLevel = readCommitted
	request.Topics = append(request.Topics, requested)
	return request
}
