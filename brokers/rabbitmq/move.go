package rabbitmq

import (
	"cmp"
	"context"
	"crypto/rand"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/countersign/countersign/internal/runner"
	amqp "github.com/rabbitmq/amqp091-go"
)

// A quorum queue counts each return of a message, whether its consumer has crashed, has lost its connection or has stopped. At a limit
// it drops the message, and a policy can set that limit where no client can read it. No way of giving a message back avoids the count.
// So a source moves a message that has been returned before: it publishes a copy to the end of the queue, where the count begins
// again, and acknowledges the original.
//
//   - A stop moves the messages that were returned once, and gives the others back. So an ordinary deployment moves nothing.
//   - A message that arrives after two returns is moved at once, before a handler can crash the process.
//
// The later messages of its order key must follow a moved message, including those that are still in the queue. A stop can't reach
// those, so it leaves ordered messages to the next consumer unless the queue is empty. That consumer rotates the key: it moves each
// message of the key that arrives, until the first copy comes round. A short queue is rotated as a whole, which needs no handlers and
// is over before the next stop. A message that is published during a rotation can still overtake older ones.

const (
	moveAfterReturns = 2
	// After maxEarlyMoves without a clean stop, the message itself probably crashes its consumers. It is then moved only after
	// moveLateAfterReturns, so that a policy with a dead-letter exchange can take it. The broker's default limit is 20.
	maxEarlyMoves        = 8
	moveLateAfterReturns = 15

	shortQueue  = 1000             // the most messages with which a queue is rotated as a whole
	moveTimeout = 10 * time.Second // how long a move waits for the broker
)

// The headers of a moved message.
const (
	movesHeader    = "Countersign-Moves"    // how often it was moved on arrival since the last clean stop
	rotationHeader = "Countersign-Rotation" // names the first copy of a rotation
)

// needsMove reports whether the broker may soon drop an entry that has just arrived.
func (s *session) needsMove(e *entry) bool {
	if _, hasExchange := s.settings.deadLetterExchange(); hasExchange || s.settings.isUnlimited() {
		return false
	}
	moves, _ := e.msg.Headers[movesHeader].(int64)
	return e.returns >= moveLateAfterReturns || (e.returns >= moveAfterReturns && moves < maxEarlyMoves)
}

// A rotation lasts until its first copy arrives. Another consumer may get that, so it also ends when as many messages have
// arrived as were before the copy.
type rotation struct {
	id     string
	endsAt uint64 // a delivery tag
}

// isOver reports whether an entry that has just arrived ends the rotation.
func (r rotation) isOver(e *entry) bool {
	return e.msg.DeliveryTag > r.endsAt || textOf(e.msg.Headers[rotationHeader]) == r.id
}

// A rotator moves ordered messages as they arrive. Only the pump of its session uses it.
type rotator struct {
	session *session
	byKey   map[string]rotation
	whole   *rotation // of all messages, or nil
}

// takes reports whether it has moved an entry that has just arrived.
func (r *rotator) takes(e *entry) bool {
	s := r.session
	if r.whole != nil && r.whole.isOver(e) {
		r.whole = nil
		s.isRotating.Store(false)
	}
	current, isRotating := r.byKey[e.orderKey]
	switch {
	case isRotating && current.isOver(e):
		delete(r.byKey, e.orderKey)
		return false
	case isRotating, r.whole != nil && e.orderKey == "":
		return s.move(e, nil)
	case r.whole != nil:
		return r.begin(e, rotation{id: rand.Text(), endsAt: r.whole.endsAt})
	case e.orderKey == "" || !s.needsMove(e):
		return false
	}
	backlog, err := s.backlog()
	if err != nil {
		backlog = maxPrefetch
	}
	first := rotation{id: rand.Text(), endsAt: e.msg.DeliveryTag + uint64(backlog+cap(s.ready))} //nolint:gosec // both are positive
	if !r.begin(e, first) {
		return false
	}
	if backlog <= shortQueue {
		r.whole = &first
		s.isRotating.Store(true)
	}
	s.source.logger().Warn("rabbitmq: ordered messages were returned several times, and are moved to the end of their queue to keep the broker from dropping them",
		"delivery", e.id())
	return true
}

// begin moves the first message of a key's rotation.
func (r *rotator) begin(e *entry, first rotation) bool {
	headers := earlyMove(e)
	headers[rotationHeader] = first.id
	if !r.session.move(e, headers) {
		return false
	}
	r.byKey[e.orderKey] = first
	return true
}

// earlyMove returns the headers for a message that is moved on arrival.
func earlyMove(e *entry) amqp.Table {
	moves, _ := e.msg.Headers[movesHeader].(int64)
	return amqp.Table{movesHeader: moves + 1}
}

// awaitRotation lets a rotation of the whole queue end. A stop in its middle would leave later messages before earlier ones.
func (s *session) awaitRotation(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, moveTimeout/2)
	defer cancel()
	for s.isRotating.Load() && !s.channel.IsClosed() && runner.Sleep(ctx, 20*time.Millisecond) == nil {
		continue
	}
}

// moveBeforeStop moves the unanswered messages that another return could drop.
func (s *session) moveBeforeStop() {
	if s.settings.isUnlimited() || s.channel.IsClosed() {
		return
	}
	s.mu.Lock()
	open := slices.SortedFunc(maps.Keys(s.open), func(a, b *entry) int { return cmp.Compare(a.msg.DeliveryTag, b.msg.DeliveryTag) })
	s.mu.Unlock()
	byKey := map[string][]*entry{}
	for _, e := range open {
		byKey[e.orderKey] = append(byKey[e.orderKey], e)
	}
	isEmpty := sync.OnceValue(func() bool {
		backlog, err := s.backlog()
		return err == nil && backlog == 0
	})
	wasReturned := func(e *entry) bool { return e.returns > 0 }
	cleanStop := amqp.Table{movesHeader: int64(0)}

	// All keys are decided before the first copy makes the queue longer.
	var groups [][]*entry
	for key, entries := range byKey {
		if key == "" {
			groups = slices.AppendSeq(groups, slices.Chunk(slices.DeleteFunc(entries, func(e *entry) bool { return !wasReturned(e) }), 1))
		} else if slices.ContainsFunc(entries, wasReturned) && isEmpty() {
			groups = append(groups, entries)
		}
	}
	var moving sync.WaitGroup
	defer moving.Wait()
	for _, group := range groups {
		moving.Go(func() {
			for _, e := range group {
				if !s.move(e, cleanStop) {
					return
				}
			}
		})
	}
}

// backlog returns how many messages of the queue are not delivered.
func (s *session) backlog() (messages int, err error) {
	err = withChannel(s.conn, func(ch *amqp.Channel) error {
		queue, err := ch.QueueDeclarePassive(s.source.queue, true, false, false, false, nil)
		messages = queue.Messages
		return err
	})
	return messages, err
}

// move replaces a message by a copy at the end of its queue, with some more headers. It reports whether that has worked.
func (s *session) move(e *entry, headers amqp.Table) bool {
	ctx, cancel := context.WithTimeout(context.Background(), moveTimeout)
	defer cancel()
	if s.channel.IsClosed() {
		return false
	}
	moved := outgoing{routingKey: s.source.queue, Publishing: copyOf(e.msg)}
	maps.Copy(moved.Headers, headers)
	if s.keyNeedsUser(e.msg) {
		moved.UserId = e.msg.UserId // a move that fails is better than a new key
	}
	err := s.sender.send(ctx, moved)
	if err == nil {
		_ = s.acknowledge(e) // if this fails, the message comes twice
	} else if !s.channel.IsClosed() {
		s.source.logger().WarnContext(ctx, "rabbitmq: a message was not moved to the end of its queue", "delivery", e.id(), "error", err)
	}
	return err == nil
}

// moveOrOffer makes an entry ready if it can't be moved.
func (s *session) moveOrOffer(e *entry, headers amqp.Table) {
	if !s.move(e, headers) {
		s.offer(e)
	}
}

// keyNeedsUser reports whether a message would have another key without its UserId.
func (s *session) keyNeedsUser(msg amqp.Delivery) bool {
	key := s.source.o.Key
	anonymous := msg
	anonymous.UserId = ""
	return key != nil && msg.UserId != "" && key(msg) != key(anonymous)
}
