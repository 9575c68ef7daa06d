package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strconv"
	"sync/atomic"

	amqp "github.com/rabbitmq/amqp091-go"
)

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
