package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync"
	"sync/atomic"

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

// A link is a sender's connection.
type link struct {
	conn      *amqp.Connection
	idle      chan *confirmChannel
	blockedBy atomic.Pointer[string] // the broker's reason, or nil
}

type confirmChannel struct {
	*amqp.Channel
	returned chan amqp.Return
	closed   chan *amqp.Error
}

// watch follows the broker's alarms until the connection is closed.
func (l *link) watch(changes <-chan amqp.Blocking) {
	for change := range changes {
		if change.Active {
			l.blockedBy.Store(&change.Reason)
		} else {
			l.blockedBy.Store(nil)
		}
	}
}

// send can outlast ctx if the broker has stopped reading from the connection.
func (l *link) send(ctx context.Context, m outgoing) error {
	if size, limit := headerSize(m.Headers)+m.nestedSize, l.conn.Config.FrameSize; limit > 0 && size > limit {
		// The broker would close the connection.
		return &tooLargeError{size: size, limit: limit, cause: errors.New("rabbitmq: the headers don't fit into a frame")}
	}
	ch, err := l.channel()
	if err != nil {
		return fmt.Errorf("rabbitmq: open a channel: %w", err)
	}
	defer func() {
		if !ch.IsClosed() {
			l.idle <- ch
		}
	}()
	confirmation, err := ch.PublishWithDeferredConfirmWithContext(ctx, m.exchange, m.routingKey, true, false, m.Publishing)
	isConfirmed := false
	if err == nil {
		isConfirmed, err = confirmation.WaitContext(ctx)
	}
	if err != nil && ctx.Err() != nil {
		_ = ch.Close() // its answer may still come, and must not be taken for that of the next message
		return err
	}
	// The client reports a return or the end of the channel before it ends the wait.
	select {
	case returned, isOpen := <-ch.returned:
		if isOpen {
			return &returnedError{exchange: m.exchange, routingKey: m.routingKey, reason: returned.ReplyText}
		}
	default:
	}
	if isConfirmed {
		return nil
	}
	select {
	case reason := <-ch.closed:
		return closedChannelError(reason)
	default:
	}
	if err != nil {
		return fmt.Errorf("rabbitmq: publish: %w", err)
	}
	return errNotTaken
}

// A returnedError says that the broker has routed a message to no queue.
type returnedError struct{ exchange, routingKey, reason string }

func (e *returnedError) Error() string {
	const text = "rabbitmq: no queue is bound to the exchange %q with the routing key %q: %s: declare the queue and its binding"
	return fmt.Sprintf(text, e.exchange, e.routingKey, e.reason)
}

// errNotTaken is the broker's negative confirmation.
var errNotTaken = errors.New("rabbitmq: the broker has not taken the message: a queue may be full")

// channel returns an idle channel, or a new one.
func (l *link) channel() (*confirmChannel, error) {
	select {
	case ch := <-l.idle:
		return ch, nil
	default:
	}
	ch, err := l.conn.Channel()
	if err != nil {
		return nil, err
	}
	c := &confirmChannel{Channel: ch, returned: ch.NotifyReturn(make(chan amqp.Return, 1)), closed: ch.NotifyClose(make(chan *amqp.Error, 1))}
	return c, ch.Confirm(false)
}

// propertiesSize is more than the bytes that a message's other properties and their frame take.
const propertiesSize = 2600

// headerSize returns about the size of the frame with a message's properties. Values of other types count as numbers.
func headerSize(headers amqp.Table) int {
	size := propertiesSize
	for name, value := range headers {
		size += len(name) + fieldSize(value)
	}
	return size
}

// fieldSize returns at least the encoded size of a header's value, without what a table or an array contains.
func fieldSize(value any) int {
	const overhead = 10 // the length of the name, the type, and a number or the length of the value
	switch value := value.(type) {
	case string:
		return overhead + len(value)
	case []byte:
		return overhead + len(value)
	}
	return overhead
}

// A tooLargeError says that the broker can never take a message.
type tooLargeError struct {
	size, limit int
	cause       error
}

func (e *tooLargeError) Error() string { return e.cause.Error() }

// tooLargeReason is the only sign of that error: its code is also that of others.
var tooLargeReason = regexp.MustCompile(`message size (\d+) is larger than (?:configured )?max size (\d+)`)

// closedChannelError takes the broker's reason, which is nil if the client has closed the connection.
func closedChannelError(reason *amqp.Error) error {
	if reason == nil {
		reason = amqp.ErrClosed
	}
	err := fmt.Errorf("rabbitmq: publish: %w", reason)
	match := tooLargeReason.FindStringSubmatch(reason.Reason)
	if match == nil {
		return err
	}
	size, _ := strconv.Atoi(match[1])
	limit, _ := strconv.Atoi(match[2])
	return &tooLargeError{size: size, limit: limit, cause: err}
}
