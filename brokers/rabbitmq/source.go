package rabbitmq

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/internal/runner"
	"github.com/countersign/countersign/internal/timer"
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
// the broker's log. That needs the permission to configure the queue, and doesn't show policies. If the source finds
// such a setting only when it connects again, it reports that, and takes no messages until the queue is corrected.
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

	limit      atomic.Int64 // the deliveryLimit of the latest settings
	hasStarted atomic.Bool  // the queue's settings were accepted before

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
	if errors.Is(err, countersign.ErrRefused) && s.source.hasStarted.Load() {
		return nil, broker.Paused(err)
	}
	if err != nil {
		return nil, err
	}
	s.source.hasStarted.Store(true)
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
