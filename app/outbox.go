package app

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/inspect"
	"github.com/countersign/countersign/internal/port"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/relay"
)

const (
	outboxPoll = 50 * time.Millisecond  // how often a stop looks whether the outbox has been published
	relayLull  = 300 * time.Millisecond // a relay that has published nothing for so long has only failing messages left
)

// A watchedPublisher knows whether its relay gets anywhere.
type watchedPublisher struct {
	relay.Publisher

	running   atomic.Int64
	succeeded atomic.Int64
}

func (w *watchedPublisher) Publish(ctx context.Context, p relay.Publication) error {
	w.running.Add(1)
	defer w.running.Add(-1)
	err := w.Publisher.Publish(ctx, p)
	if err == nil {
		w.succeeded.Add(1)
	}
	return err
}

// awaitOutbox gives the relay time for the messages that the last handlers have committed. They would not be lost without it, but
// they would wait for the next process.
//
// It waits only for messages from before its first look, because other processes can keep the outbox from ever being empty. The store
// tells only whether a kind has a failing message, and not whether it has others. So such a kind is awaited while the relay is busy.
func (s *Service) awaitOutbox(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, s.options.Relay.StopTimeout)
	defer cancel()
	var began time.Time // by the store's clock, which an adapter does not tell
	if p, isEngine := port.Of(s.db).(inspect.Port); isEngine {
		var err error
		if began, err = p.NewReader().Now(ctx); err != nil {
			return
		}
	}
	busyAt := time.Now()
	isAwaited := func(b relay.Backlog) bool {
		isOld := began.IsZero() || !b.Since.After(began)
		mayMove := b.Error == "" || time.Since(busyAt) < relayLull
		return b.Owners > 0 && isOld && mayMove && s.publishes(b.Kind)
	}
	for {
		succeeded := s.publisher.succeeded.Load()
		backlogs, err := s.db.ReadBacklog(ctx)
		if err != nil || !slices.ContainsFunc(backlogs, isAwaited) {
			return
		}
		if err := runner.Sleep(ctx, outboxPoll); err != nil {
			return
		}
		if s.publisher.running.Load() > 0 || s.publisher.succeeded.Load() > succeeded {
			busyAt = time.Now()
		}
	}
}

// publishes reports whether the relay of this service publishes a kind of outbox messages.
func (s *Service) publishes(kind string) bool {
	kinds := s.options.Relay.Kinds
	return s.options.Publisher != nil && (kinds == nil || slices.Contains(kinds, kind))
}
