package app

import (
	"context"
	"slices"
	"time"

	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/relay"
)

// outboxPoll is how often a stop looks whether the outbox has been published.
const outboxPoll = 50 * time.Millisecond

// awaitOutbox gives the relay time for the messages that the last handlers have committed. They would not be lost without it, but
// they would wait for the next process.
//
// It waits only for messages from before its first look, because other processes can keep the outbox from ever being empty. It does
// not wait for a kind whose publisher fails, and for half of the relay's stop timeout at most.
func (s *Service) awaitOutbox(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.options.Relay.StopTimeout/2)
	defer cancel()
	var began time.Time // by the store's clock
	isAwaited := func(b relay.Backlog) bool {
		isOld := began.IsZero() || !b.Since.After(began)
		return b.Owners > 0 && b.Error == "" && isOld && s.publishes(b.Kind)
	}
	for {
		detailed, details := port.WithDetails(ctx)
		backlogs, err := s.db.ReadBacklog(detailed)
		if err != nil {
			return
		}
		if began.IsZero() {
			began = details.Now()
		}
		if !slices.ContainsFunc(backlogs, isAwaited) {
			return
		}
		if err := runner.Sleep(ctx, outboxPoll); err != nil {
			return
		}
	}
}

// publishes reports whether the relay of this service publishes a kind of outbox messages.
func (s *Service) publishes(kind string) bool {
	kinds := s.options.Relay.Kinds
	return s.options.Publisher != nil && (kinds == nil || slices.Contains(kinds, kind))
}
