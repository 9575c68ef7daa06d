package rabbitmq

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign/internal/timer"
	amqp "github.com/rabbitmq/amqp091-go"
)

// A session is a source's consumer on one connection. When that is closed, the broker takes back
// all messages without an acknowledgment, and answers to them fail.
type session struct {
	source   *source
	sender   *sender
	settings queueSettings
	conn     *amqp.Connection
	channel  *amqp.Channel
	tag      string
	hasStore bool // see broker.HasStore

	// ready has the entries that can be delivered. It has room for all that the broker sends
	// without an acknowledgment, so adding never waits.
	ready  chan *entry
	ended  chan struct{} // closed when the consumer gets no more messages, and those to be moved are done
	closed chan *amqp.Error

	openedAt    time.Time
	hasMessages atomic.Bool // the broker has delivered at least one
	isCancelled atomic.Bool // by us
	isRotating  atomic.Bool // the whole queue: see move.go
	// isDeadLetterRefused says that clients may not publish to the queue's exchange for dead letters, as with an internal one.
	isDeadLetterRefused atomic.Bool

	mu      sync.Mutex
	open    map[*entry]struct{}     // entries that were made ready, and have no answer at the broker
	waiting map[*entry]*timer.Timer // entries that wait for a delay; nil after close
}

// An entry is a message that the broker has delivered and that is not acknowledged.
type entry struct {
	msg        amqp.Delivery
	arrived    time.Time
	orderKey   string
	returns    int // that a quorum queue has counted
	deliveries int // by the broker before this one, and by the source
}

func openSession(source *source, sender *sender, prefetch int, hasStore bool) (*session, error) {
	if err := checkQueueName(source.queue); err != nil {
		return nil, err
	}
	conn, err := source.dial.connect()
	if err != nil {
		return nil, err
	}
	s := &session{
		source: source, sender: sender, conn: conn, tag: "countersign-" + rand.Text(), openedAt: time.Now(), hasStore: hasStore,
		ready: make(chan *entry, prefetch), ended: make(chan struct{}), open: map[*entry]struct{}{}, waiting: map[*entry]*timer.Timer{},
	}
	messages, err := s.consume(prefetch)
	if err != nil {
		closeConnection(conn)
		return nil, err
	}
	go s.pump(messages)
	return s, nil
}

func (s *session) consume(prefetch int) (_ <-chan amqp.Delivery, err error) {
	s.settings, err = checkQueue(s.conn, s.source.queue)
	if err != nil {
		return nil, err
	}
	s.source.limit.Store(int64(s.settings.deliveryLimit()))
	s.channel, err = s.conn.Channel()
	if err != nil {
		return nil, err
	}
	s.closed = s.channel.NotifyClose(make(chan *amqp.Error, 1))
	if err := s.channel.Qos(prefetch, 0, false); err != nil {
		return nil, err
	}
	return s.channel.Consume(s.source.queue, s.tag, false, false, false, false, nil)
}

// pump takes messages from the client. It moves those that the broker may soon drop, before a
// handler can crash the process, and also if no handler is free.
func (s *session) pump(messages <-chan amqp.Delivery) {
	defer close(s.ended)
	var moving sync.WaitGroup
	defer moving.Wait()
	rotator := rotator{session: s, byKey: map[string]rotation{}}
	for msg := range messages {
		s.hasMessages.Store(true)
		e := s.newEntry(msg)
		switch {
		case rotator.takes(e):
		case e.orderKey == "" && s.needsMove(e):
			moving.Go(func() { s.moveOrOffer(e, earlyMove(e)) })
		default:
			s.offer(e)
		}
	}
}

// offer makes an entry ready.
func (s *session) offer(e *entry) {
	s.mu.Lock()
	s.open[e] = struct{}{}
	s.mu.Unlock()
	s.ready <- e
}

// forget notes that an entry needs no more care.
func (s *session) forget(e *entry) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.open, e)
}

func (s *session) acknowledge(e *entry) error {
	s.forget(e)
	return e.msg.Ack(false)
}

// retry delivers an entry again after a delay. Giving it back to the broker would ignore the delay, and
// count towards the queue's limit.
func (s *session) retry(e *entry, delay time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.waiting == nil {
		return
	}
	s.waiting[e] = timer.AfterFunc(delay, func() {
		s.mu.Lock()
		// With a limit, waiting entries leave as dead letters. A move would reset their counts.
		isCrowded := len(s.waiting) >= cap(s.ready)/2 && s.settings.deliveryLimit() == 0
		delete(s.waiting, e)
		s.mu.Unlock()
		if isCrowded && e.orderKey == "" {
			s.forget(e)
			s.moveOrOffer(e, nil)
		} else {
			s.ready <- e
		}
	})
}

var errCancelled = errors.New("the broker has cancelled the consumer")

// reason says why the session has ended. It is nil if the source has ended it.
func (s *session) reason() error {
	select {
	case err := <-s.closed:
		if err != nil {
			return err
		}
	default:
	}
	if s.isCancelled.Load() {
		return nil
	}
	return errCancelled
}

// cancel stops the consumer, and waits for the messages that are being moved.
func (s *session) cancel() error {
	if !s.isCancelled.Swap(true) {
		if err := s.channel.Cancel(s.tag, false); err != nil && !s.channel.IsClosed() {
			return fmt.Errorf("rabbitmq: cancel the consumer: %w", err)
		}
	}
	<-s.ended
	return nil
}

// stop ends a session whose consumer has stopped.
func (s *session) stop() {
	s.stopRetries()
	s.moveBeforeStop()
	s.close()
}

func (s *session) stopRetries() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, delay := range s.waiting {
		delay.Stop()
	}
	s.waiting = nil
}

// close gives back all messages that have no acknowledgment.
func (s *session) close() {
	s.isCancelled.Store(true)
	s.stopRetries()

	// The broker answers the closing of a channel after it has passed its acknowledgments on. It doesn't
	// wait for them when a connection is closed.
	ctx, cancel := context.WithTimeout(context.Background(), closeTimeout)
	defer cancel()
	_ = await(ctx, s.channel.Close)
	closeConnection(s.conn)
}
