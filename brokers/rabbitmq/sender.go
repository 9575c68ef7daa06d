package rabbitmq

import (
	"context"
	"fmt"
	"sync"

	"github.com/countersign/countersign/internal/broker"
	amqp "github.com/rabbitmq/amqp091-go"
)

// maxChannels is how many messages a sender can have in flight.
const maxChannels = 64

// A sender publishes with confirms on a connection of its own. A broker that is short of memory
// or disk stops reading from connections that publish, so it must not be one that acknowledges.
//
// Each message has a channel to itself. Neither a returned message nor an error that closes the
// channel says which message it is about.
type sender struct {
	dial  Dial
	slots chan struct{} // has an element for each message in flight

	dialling sync.Mutex // allows one dial at a time, and is taken before mu
	mu       sync.Mutex
	link     *link // nil before the first message
	isClosed bool
}

// An outgoing is a message and its address.
type outgoing struct {
	exchange   string
	routingKey string
	nestedSize int // bytes inside the tables and arrays of prepared headers, which headerSize doesn't count
	amqp.Publishing
}

var errSenderClosed = broker.PublisherClosed("rabbitmq")

func newSender(dial Dial) *sender {
	return &sender{dial: dial, slots: make(chan struct{}, maxChannels)}
}

// send returns nil when a queue has taken the message. If ctx ends first, it may still arrive.
func (s *sender) send(ctx context.Context, m outgoing) error {
	if l := s.current(); l != nil {
		if reason := l.blockedBy.Load(); reason != nil {
			return fmt.Errorf("rabbitmq: the broker blocks publishers: %s", *reason)
		}
	}
	select {
	case s.slots <- struct{}{}:
	case <-ctx.Done():
		return ctx.Err()
	}
	done := make(chan error, 1)
	go func() {
		defer func() { <-s.slots }()
		l, err := s.connect(ctx)
		if err == nil {
			err = l.send(ctx, m)
		}
		done <- err
	}()
	select {
	case err := <-done:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}

// current returns the link if it is open, and nil otherwise.
func (s *sender) current() *link {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.link == nil || s.link.conn.IsClosed() {
		return nil
	}
	return s.link
}

// connect returns an open link.
func (s *sender) connect(ctx context.Context) (*link, error) {
	s.dialling.Lock()
	defer s.dialling.Unlock()
	if l := s.current(); l != nil {
		return l, nil
	}
	if ctx.Err() != nil {
		return nil, ctx.Err()
	}
	if !s.replace(nil) {
		return nil, errSenderClosed
	}
	conn, err := s.dial.connect()
	if err != nil {
		return nil, err
	}
	l := &link{conn: conn, idle: make(chan *confirmChannel, maxChannels)}
	go l.watch(conn.NotifyBlocked(make(chan amqp.Blocking, 1)))
	if !s.replace(l) {
		closeConnection(conn)
		return nil, errSenderClosed
	}
	return l, nil
}

// replace sets the link, unless the sender is closed.
func (s *sender) replace(l *link) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.isClosed {
		s.link = l
	}
	return !s.isClosed
}

func (s *sender) close() {
	s.mu.Lock()
	l := s.link
	s.link = nil
	s.isClosed = true
	s.mu.Unlock()
	if l != nil {
		closeConnection(l.conn)
	}
}
