package kafka

import (
	"errors"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/twmb/franz-go/pkg/kgo"
)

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
