package kafka

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/internal/runner"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A client is a user's client with what all sources and publishers on it must agree on.
type client struct {
	*kgo.Client

	produced sync.Map // a *producedTopic for each topic that was produced to

	isWatched atomic.Bool                 // see [client.watchUnread]
	sourceLog atomic.Pointer[slog.Logger] // of the latest source that was made for the client; nil if there is none

	mu       sync.Mutex
	isTaken  bool          // a source polls the client
	released []string      // the topics that a source gave up when it stopped
	rewound  chan struct{} // closed when the client has forgotten them; nil if none were given up
	hasLeft  bool          // it has left its group for good: see stayOut
}

// clients has the *client of each *kgo.Client until it is closed.
var clients sync.Map

func clientOf(c *kgo.Client) *client {
	if known, ok := clients.Load(c); ok {
		return known.(*client)
	}
	known, loaded := clients.LoadOrStore(c, &client{Client: c})
	if !loaded {
		context.AfterFunc(c.Context(), func() { clients.Delete(c) })
	}
	return known.(*client)
}

func (c *client) isClosed() bool { return c.Context().Err() != nil }

// topics returns the topics that the client consumes, or will consume again.
func (c *client) topics() []string {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append(c.GetConsumeTopics(), c.released...)
}

// take makes the caller the client's only consumer. Two would each see some records of a
// partition, and commit past those of the other.
func (c *client) take(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isTaken {
		return &countersign.MalformedError{Field: "client", Reason: "is in use by another source, which would skip this one's records: make a client for each"}
	}
	if c.hasLeft {
		return broker.Closed(module, errLeftGroup)
	}
	if c.rewound != nil {
		select {
		case <-c.rewound:
		case <-ctx.Done():
			return ctx.Err()
		}
		c.consumeAgain(c.released...)
		c.released = nil
		c.rewound = nil
	}
	c.isTaken = true
	return nil
}

// consumeAgain subscribes to topics that were purged. They continue at the group's committed offsets.
func (c *client) consumeAgain(topics ...string) {
	c.AddConsumeTopics(topics...)
	c.ForceMetadataRefresh() // a client with ConsumeRegex finds its topics there
}

// release gives the client's partitions to the rest of the group, and makes the client forget what
// it has fetched. LeaveGroup would be simpler, but a client can never join again. wasTaken says
// whether the caller is the consumer; if another source is, release does nothing.
func (c *client) release(ctx context.Context, wasTaken bool) error {
	c.mu.Lock()
	if c.isTaken != wasTaken || c.rewound != nil {
		c.mu.Unlock()
		return nil
	}
	topics := c.GetConsumeTopics()
	rewound := make(chan struct{})
	c.isTaken = false
	c.released = slices.Clone(topics)
	c.rewound = rewound
	c.mu.Unlock()

	go func() { // it waits for a running request for metadata
		c.PurgeTopicsFromConsuming(topics...)
		close(rewound)
		if option[bool](c, kgo.ConsumeRegex) {
			c.stayOut(rewound)
		}
	}()
	select {
	case <-rewound:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// ownedPartitions returns the partitions that are assigned to the client and that it has polled, and maybe
// others that are assigned. The client forgets the offsets of a partition after it has stopped fetching it.
func (c *client) ownedPartitions() map[partitionID]bool {
	owned := map[partitionID]bool{}
	// A commit moves a partition from the first set to the second, so they are read in that order.
	for _, offsets := range []map[string]map[int32]kgo.EpochOffset{c.UncommittedOffsets(), c.CommittedOffsets()} {
		for topic, partitions := range offsets {
			for number := range partitions {
				owned[partitionID{topic: topic, number: number}] = true
			}
		}
	}
	return owned
}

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

// A client joins its group as soon as it is made, and keeps its partitions even if nobody ever polls it. That happens
// in the role web of package app, which runs no consumer. So a client is watched from Source or New until its first
// poll:
//
//   - Nothing is done until fetched records wait in the client. A consumer that starts in time causes no rebalance, and
//     the program finds its client as it has made it.
//   - If the client has a source, its partitions then go to the rest of the group. The first Receive takes them back.
//   - Otherwise there is only a warning. A client without a source may belong to a loop of the user's that starts late,
//     and nothing would tell us to subscribe it again. A client whose broker resolves its regular expression could
//     never join again.

const (
	checkUnreadEvery = time.Second
	// releaseUnreadAfter is how long records can wait for the first Receive of a source.
	releaseUnreadAfter = 2 * time.Second
)

const warnUnread = "kafka: a client holds partitions of its consumer group, and nobody reads their records: " +
	"make the consumer's client inside the function that you give to Service.Add, and the publisher's without kgo.ConsumerGroup"

// expectSource notes that a source was made for the client. log is the logger of that source, or nil.
func (c *client) expectSource(log *slog.Logger) {
	c.sourceLog.Store(cmp.Or(log, slog.Default()))
	c.watchUnread()
}

// watchUnread starts the watch, unless it has begun already or the client is in no group.
func (c *client) watchUnread() {
	if option[string](c, kgo.ConsumerGroup) != "" && !c.isWatched.Swap(true) {
		go c.keepUnreadMoving()
	}
}

// keepUnreadMoving runs until the client is polled or closed, or until it has warned.
func (c *client) keepUnreadMoving() {
	warnAfter := option[time.Duration](c, kgo.RebalanceTimeout) // Kafka's name for it is max.poll.interval.ms
	var waitingSince time.Time
	for runner.Sleep(c.Context(), checkUnreadEvery) == nil && !c.hasReader() {
		// A client that a source would refuse may be meant for something else.
		if c.BufferedFetchRecords() == 0 || checkSource(c) != nil {
			waitingSince = time.Time{}
			continue
		}
		if waitingSince.IsZero() {
			waitingSince = time.Now()
		}
		waited := time.Since(waitingSince)
		log := c.sourceLog.Load()
		canRelease := log != nil && !c.brokerResolvesRegex()
		switch {
		case canRelease && waited >= releaseUnreadAfter:
			log.Info("kafka: no consumer runs for a source, so its partitions go to the rest of the group until one does")
			c.releaseUnread()
			waitingSince = time.Time{}
		case !canRelease && waited >= warnAfter:
			cmp.Or(log, slog.Default()).Warn(warnUnread)
			return
		}
	}
}

// hasReader reports whether a source has taken the client, or somebody else has polled records from it.
func (c *client) hasReader() bool {
	c.mu.Lock()
	isTaken := c.isTaken
	c.mu.Unlock()
	return isTaken || len(c.UncommittedOffsets()) > 0
}

// releaseUnread gives up the partitions of a client that no source has taken.
func (c *client) releaseUnread() {
	c.mu.Lock()
	earlier := c.rewound
	c.mu.Unlock()
	if earlier != nil { // the program has added topics since
		c.purgeIfReleased(earlier)
		return
	}
	_ = c.release(c.Context(), false) // it fails only if the client is closed
}

const (
	// purgeEvery is how long a client without a source can hold the partitions that it has found again.
	purgeEvery = 200 * time.Millisecond
	// leaveAfter is how long such a client waits for its next source, if it must leave its group for good.
	leaveAfter = 5 * time.Second
)

var errLeftGroup = errors.New("a client with ConsumeRegex and ServerSideBalancer leaves its group after its consumer has stopped: make a new client")

// stayOut keeps a client with ConsumeRegex from holding partitions that nobody polls, until a source takes it or it is
// closed. release is the channel of the release that it continues.
//
// Each refresh of the metadata subscribes such a client to its topics again, so they are purged whenever they are back.
// If the broker resolves the expression, the client's subscription never changes, and it can only leave the group.
func (c *client) stayOut(release chan struct{}) {
	brokerResolves := c.brokerResolvesRegex()
	pause := purgeEvery
	if brokerResolves {
		pause = leaveAfter
	}
	for runner.Sleep(c.Context(), pause) == nil {
		if brokerResolves {
			c.leaveIfReleased(release)
			return
		}
		if !c.purgeIfReleased(release) {
			return
		}
	}
}

// brokerResolvesRegex reports whether the client subscribes with its regular expression, instead of with the topics
// that match it.
func (c *client) brokerResolvesRegex() bool {
	hasExclusions := len(option[[]string](c, kgo.ConsumeExcludeTopics)) > 0
	return option[bool](c, kgo.ConsumeRegex) && option[bool](c, kgo.ServerSideBalancer) && !hasExclusions
}

func (c *client) leaveIfReleased(release chan struct{}) {
	c.mu.Lock()
	isReleased := c.rewound == release
	c.hasLeft = c.hasLeft || isReleased
	c.mu.Unlock()
	if isReleased {
		c.LeaveGroup()
	}
}

// purgeIfReleased holds the lock during the purge, so that no source begins with topics that are about to be purged.
func (c *client) purgeIfReleased(release chan struct{}) (isReleased bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rewound != release {
		return false
	}
	topics := c.GetConsumeTopics()
	for _, topic := range topics {
		if !slices.Contains(c.released, topic) {
			c.released = append(c.released, topic)
		}
	}
	c.PurgeTopicsFromConsuming(topics...)
	return true
}
