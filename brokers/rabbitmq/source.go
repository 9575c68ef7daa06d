package rabbitmq

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/internal/runner"
	amqp "github.com/rabbitmq/amqp091-go"
)

// SourceOptions are the options of [Source]. The zero value is useful.
type SourceOptions struct {
	// DropRejected keeps the bodies of messages out of the consumer's store. A rejected message is then lost, unless
	// the queue's arguments or a policy name a dead-letter exchange.
	DropRejected bool

	// Key returns what identifies the message for its sender. Nil takes the header [HeaderID], or else the MessageId.
	// It must not change the message, and can be called concurrently.
	//
	// RabbitMQ gives messages no ids of its own. A message without a key becomes a dead letter, whose replay calls Key
	// again. If nobody would keep that letter, the message stays in the queue, and the consumer ends with a
	// [*countersign.MalformedError].
	//
	// A dead letter that is published again keeps its key: Key is first called on a copy that has the letter's
	// [HeaderSenderID] as its id. If the result is not the letter's [HeaderID], Key is called on the unchanged letter.
	Key func(msg amqp.Delivery) string
	// OrderKey returns the [ack.Message].OrderKey of a message, or "" if it needs no order. Nil takes the key or the owner with
	// which a relay has published it. It is called like Key.
	OrderKey func(msg amqp.Delivery) string

	// Logger gets the problems that the source outlasts, such as a lost connection. Nil is [slog.Default].
	Logger *slog.Logger
}

// Source returns the messages of a quorum or classic queue, for [ack.Gate.Run] and [ack.Once]. The broker does not confirm
// acknowledgments. The source connects again if its connection or channel is closed, for example by the broker's consumer timeout. Messages that
// were in flight then come again.
//
// A handler gets the routing key as [ack.Message].Subject, or the queue's name if that is empty. Its Headers also have [HeaderExchange],
// [HeaderRoutingKey], and the properties type, content-type, content-encoding, correlation-id, reply-to and app-id. An array becomes a
// repeated header, a table becomes JSON, and a timestamp is given as in RFC 3339. A loop of your own around Receive finds all
// that in the [ack.EnvelopeDelivery].
//
// If the queue has the argument x-dead-letter-exchange, a rejected message is copied there, with [HeaderID],
// [HeaderReason] and [HeaderQueue]. The original is acknowledged after the broker has routed and confirmed the copy.
// Otherwise the consumer keeps the message as a dead letter in its store. It also does so if the copy is too large or
// its queue is full, and if only a policy names the exchange, because a source can't see policies. In a loop of your
// own, Reject fails and gives the message back if the queue lacks that argument, unless [SourceOptions].DropRejected is
// set.
//
// If the broker has dead-lettered a message from this queue, and the message returns through the default exchange, it
// gets its first exchange and routing key again, from the header x-death. That applies to shovels and retry queues.
//
// A quorum queue drops a message after 20 failed deliveries by default, or after fewer by a policy. It counts each lost connection
// and each stop as one. So:
//
//   - A message that is given back waits in the source, and is delivered again from there. The broker doesn't count that.
//   - A message that has gone back to the broker before is moved to the end of its queue, where the count begins again: when its
//     consumer stops, and when it arrives for the third time. The later messages of its order key follow it. Nothing is moved on
//     arrival if the queue has the argument x-dead-letter-exchange, and neither happens if x-delivery-limit is negative.
//   - A message that still fails shortly before the end of its Expiration or of the queue's x-message-ttl is rejected.
//   - If the queue has the argument x-delivery-limit, the source counts its own deliveries too, and sends a message to the dead letters
//     after the last one: see [ack.LimitedSource].
//
// The source fetches twice as many messages as are handled at once, and at least 16. If half of them wait, it moves those
// whose delay is over to the end of the queue, so that others get their turn. Moving needs the permission to write to the default exchange.
//
// Receive returns a [*countersign.MalformedError] for a queue that is not durable, is exclusive, is deleted automatically, is a stream, or has
// x-delivery-limit without x-dead-letter-exchange. It reads these settings from the broker's refusals to declare the queue differently, which appear in
// the broker's log. That needs the permission to configure the queue, and doesn't show policies.
//
// If the queue doesn't exist or is deleted, the error of Receive matches [countersign.ErrClosed]. When its consumer
// stops, the source closes its connections.
func Source(dial Dial, queue string, o SourceOptions) ack.Source {
	if dial == nil {
		return nil
	}
	return &source{dial: dial, queue: queue, o: o}
}

type source struct {
	dial  Dial
	queue string
	o     SourceOptions

	limit atomic.Int64 // the deliveryLimit of the latest settings

	mu       sync.Mutex
	session  *session // nil before the first Receive, after its channel was closed, and after Flush
	opening  *opening // nil unless a session is being opened
	sender   *sender  // nil before the first Receive and after Flush
	prefetch int
}

var (
	_ ack.BufferedSource = (*source)(nil)
	_ ack.LimitedSource  = (*source)(nil)
)

func (*source) Confirms() bool { return false }

func (s *source) DeliveryLimit() int { return cmp.Or(int(s.limit.Load()), ack.UnknownLimit) }

func (s *source) logger() *slog.Logger { return cmp.Or(s.o.Logger, slog.Default()) }

func (s *source) Receive(ctx context.Context) (ack.Delivery, error) {
	for ctx.Err() == nil {
		session, err := s.connect(ctx)
		if err != nil {
			return nil, err
		}
		select {
		case e := <-session.ready:
			if !session.channel.IsClosed() { // otherwise the broker has taken it back
				return session.deliver(e)
			}
		case <-session.ended:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		s.forget(ctx, session)
	}
	return nil, ctx.Err()
}

// forget closes a session that gets no more messages.
func (s *source) forget(ctx context.Context, ended *session) {
	s.mu.Lock()
	if s.session == ended {
		s.session = nil
	}
	s.mu.Unlock()
	reason := ended.reason()
	if reason != nil {
		s.logger().WarnContext(ctx, "rabbitmq: connecting again, and the messages in flight will come again", "error", reason)
	}
	go ended.close() // its connection may be silent
	switch {
	case errors.Is(reason, errCancelled):
		// The broker cancels the consumers of a queue before it has finished deleting that queue. A new session could still find
		// the queue, and readSettings would then create it again, as a classic queue without arguments.
		_ = runner.Sleep(ctx, reconnectDelay)
	case !ended.hasMessages.Load():
		// A consumer that the broker ends at once must not connect in a busy loop.
		_ = runner.Sleep(ctx, time.Until(ended.openedAt.Add(reconnectDelay)))
	}
}

const reconnectDelay = time.Second

// An opening is an attempt to open a session. It outlasts a Receive whose context ends.
type opening struct {
	done    chan struct{}
	session *session
	err     error
}

const (
	minPrefetch = 16 // keeps a source with few handlers busy
	maxPrefetch = 1<<16 - 1
)

// connect returns the session, and opens one if there is none.
func (s *source) connect(ctx context.Context) (*session, error) {
	s.mu.Lock()
	current := s.session
	if current == nil && s.opening == nil {
		s.prefetch = max(s.prefetch, minPrefetch, min(2*ack.Capacity(ctx), maxPrefetch))
		s.sender = cmp.Or(s.sender, newSender(s.dial))
		s.opening = &opening{done: make(chan struct{})}
		go s.open(s.opening, s.sender, s.prefetch, broker.HasStore(ctx))
	}
	attempt := s.opening
	s.mu.Unlock()
	if current != nil {
		return current, nil
	}
	select {
	case <-attempt.done:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if err := attempt.err; err != nil && !errors.Is(err, countersign.ErrRefused) && !errors.Is(err, countersign.ErrClosed) {
		s.logger().WarnContext(ctx, "rabbitmq: no connection to the queue", "error", err)
	}
	return attempt.session, attempt.err
}

func (s *source) open(attempt *opening, sender *sender, prefetch int, hasStore bool) {
	defer close(attempt.done)
	attempt.session, attempt.err = openSession(s, sender, prefetch, hasStore)
	s.mu.Lock()
	isWanted := s.opening == attempt // Flush has not been called meanwhile
	if isWanted {
		s.opening = nil
		s.session = attempt.session
	}
	s.mu.Unlock()
	if attempt.err == nil && !isWanted {
		attempt.session.close()
	}
}

// StopFetching returns only last deliveries. Flush gives the others back at once.
func (s *source) StopFetching(ctx context.Context) ([]ack.Delivery, error) {
	s.mu.Lock()
	session := s.session
	s.mu.Unlock()
	if session == nil {
		return nil, nil
	}
	session.awaitRotation(ctx)
	// With a single active consumer, the next one would begin at once, and overtake the messages that this one has. So it stays until
	// its channel is closed, unless each delivery is the last.
	if session.settings.hasSingleConsumer() && session.settings.deliveryLimit() != 1 {
		return nil, nil
	}
	err := await(ctx, session.cancel)
	return session.takeLastDeliveries(), err
}

func (s *source) Flush(ctx context.Context) error {
	s.mu.Lock()
	session := s.session
	attempt := s.opening
	sender := s.sender
	s.session = nil
	s.opening = nil
	s.sender = nil
	s.mu.Unlock()

	// The connections must be closed even if ctx has ended.
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		if session != nil {
			session.stop() // it needs the sender
		}
		if sender != nil {
			sender.close()
		}
		if attempt != nil {
			<-attempt.done
		}
	}()
	select {
	case <-closed:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}
