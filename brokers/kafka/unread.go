package kafka

import (
	"cmp"
	"log/slog"
	"time"

	"github.com/countersign/countersign/internal/runner"
	"github.com/twmb/franz-go/pkg/kgo"
)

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
