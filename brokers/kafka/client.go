package kafka

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/broker"
	"github.com/twmb/franz-go/pkg/kgo"
)

// A client is a user's client with what all sources and publishers on it must agree on.
type client struct {
	*kgo.Client

	produced sync.Map // a *producedTopic for each topic that was produced to

	isWatched atomic.Bool                 // see unread.go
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
