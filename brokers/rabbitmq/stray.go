package rabbitmq

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/internal/timer"
	amqp "github.com/rabbitmq/amqp091-go"
)

// A message without an id means one of two things. If the senders of a queue set no ids, the source lacks the option
// Key, and it ends before it has rejected anything. If they do, the message is a stray, such as one that somebody has
// published by hand. A stray is delivered without a key, so the consumer keeps it as a dead letter and raises the
// alarm.
//
// One id in any message that has arrived tells the two apart. A stray can be the first message of a new process, so the
// source decides only when the messages behind it have arrived too. AMQP does not mark the end of a prefetch. The
// session therefore counts the queue before it consumes, and waits for that many messages. An id ends the wait at once.

const (
	// prefetchTimeout ends the wait for counted messages, which another consumer may have taken.
	prefetchTimeout = 10 * time.Second
	// uncountedTimeout is the wait for messages that have entered the queue after the count, together with the stray.
	uncountedTimeout = 250 * time.Millisecond
)

// defaultKey returns the id that the sender has given a message, or "".
func defaultKey(msg amqp.Delivery) string {
	return cmp.Or(broker.ReadHeaders(headerTexts(msg.Headers)).Key, msg.MessageId)
}

// A signal is something that happens once. It can be used concurrently.
type signal struct {
	isSet atomic.Bool
	done  chan struct{} // closed after isSet has become true
}

func newSignal() *signal { return &signal{done: make(chan struct{})} }

func (s *signal) set() {
	if !s.isSet.Swap(true) {
		close(s.done)
	}
}

// keepsStrays reports whether the session makes dead letters of strays. With Key, an id says nothing about the
// function's results. With DropRejected a stray could be lost, and a loop of the user's might handle it under the empty
// key.
func (s *session) keepsStrays() bool {
	return s.hasStore && s.source.o.Key == nil && !s.source.o.DropRejected
}

// needsID reports whether the session would keep a stray, but has seen no id yet.
func (s *session) needsID() bool { return !s.source.sawID.isSet.Load() && s.keepsStrays() }

// countPrefetch returns how many messages the broker will send at once to the session's consumer, if it has no others.
func (s *session) countPrefetch(prefetch int) int {
	backlog, err := s.backlog()
	if err != nil {
		return prefetch
	}
	return min(backlog, prefetch)
}

// noteArrival looks for an id in a message that has just arrived. Only the pump calls it.
func (s *session) noteArrival(msg amqp.Delivery) {
	if !s.needsID() {
		return
	}
	if defaultKey(msg) != "" {
		s.source.sawID.set()
	}
	s.outstanding--
	if s.outstanding <= 0 {
		s.prefetched.set()
	}
}

// awaitID waits until a message with an id has arrived, or the prefetch has brought none.
func (s *session) awaitID(ctx context.Context) {
	await := func(arrived <-chan struct{}, limit time.Duration) {
		timeout, stop := timer.Start(limit)
		defer stop()
		select {
		case <-s.source.sawID.done:
		case <-arrived:
		case <-timeout:
		case <-s.ended:
		case <-ctx.Done():
		}
	}
	await(s.prefetched.done, prefetchTimeout)
	await(nil, uncountedTimeout)
}
