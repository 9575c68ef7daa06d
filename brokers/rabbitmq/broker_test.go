package rabbitmq_test

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"maps"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/internal/testing/serverenv"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

const (
	patience = 2 * time.Minute // only guards against a hang
	// quietTime is how long a test watches for what must not happen.
	quietTime = 400 * time.Millisecond
)

// A queue has a dead-letter queue, and a network for the connections of its sources and publishers.
type queue struct {
	tb        testing.TB
	url       string
	name      string
	dead      string
	arguments amqp.Table
	admin     *amqp.Connection
	network   network
	log       logBuffer
}

func quorum(pairs ...any) amqp.Table {
	arguments := amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeQuorum}
	for i := 0; i < len(pairs); i += 2 {
		arguments[pairs[i].(string)] = pairs[i+1]
	}
	return arguments
}

// newQueue declares a queue on the shared broker. Without arguments it is a classic one.
func newQueue(tb testing.TB, arguments amqp.Table) *queue {
	tb.Helper()
	return newQueueAt(tb, serverenv.RabbitMQ.Address(tb), arguments)
}

func newQueueAt(tb testing.TB, url string, arguments amqp.Table) *queue {
	tb.Helper()
	name := "test-" + rand.Text()
	q := &queue{tb: tb, url: url, name: name, dead: name + ".dead", arguments: arguments, network: network{url: url}}
	q.connectAdmin()
	tb.Cleanup(func() {
		q.network.close()
		_ = q.delete(q.name)
		_ = q.delete(q.dead)
		_ = q.admin.Close()
	})
	require.NoError(tb, q.declare(q.name, arguments))
	require.NoError(tb, q.declare(q.dead, nil))
	return q
}

// withDeadLetters creates the queue again, with the arguments that send its dead letters to another one.
func (q *queue) withDeadLetters(dead string) *queue {
	q.tb.Helper()
	arguments := amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead}
	maps.Copy(arguments, q.arguments)
	require.NoError(q.tb, q.recreate(arguments))
	return q
}

// newQueueWithDeadLetters is like newQueue, and names the dead-letter queue in the arguments.
func newQueueWithDeadLetters(tb testing.TB, arguments amqp.Table) *queue {
	tb.Helper()
	q := newQueue(tb, arguments)
	return q.withDeadLetters(q.dead)
}

func (q *queue) connectAdmin() {
	q.tb.Helper()
	var err error
	q.admin, err = amqp.Dial(q.url)
	require.NoError(q.tb, err)
}

func (q *queue) withChannel(f func(ch *amqp.Channel) error) error {
	ch, err := q.admin.Channel()
	if err != nil {
		return err
	}
	defer ch.Close()
	return f(ch)
}

func (q *queue) declare(name string, arguments amqp.Table) error {
	return q.withChannel(func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclare(name, true, false, false, false, arguments)
		return err
	})
}

func (q *queue) delete(name string) error {
	return q.withChannel(func(ch *amqp.Channel) error {
		_, err := ch.QueueDelete(name, false, false, false)
		return err
	})
}

func (q *queue) recreate(arguments amqp.Table) error {
	return errors.Join(q.delete(q.name), q.declare(q.name, arguments))
}

// send publishes as a sender does who knows nothing of this library.
func (q *queue) send(ctx context.Context, messages ...amqp.Publishing) error {
	return q.withChannel(func(ch *amqp.Channel) error {
		if err := ch.Confirm(false); err != nil {
			return err
		}
		for _, m := range messages {
			m.DeliveryMode = amqp.Persistent
			confirmation, err := ch.PublishWithDeferredConfirmWithContext(ctx, "", q.name, false, false, m)
			if err != nil {
				return err
			}
			if !confirmation.Wait() {
				return errors.New("the broker has not confirmed a message")
			}
		}
		return nil
	})
}

// publish sends messages whose id is also their body.
func (q *queue) publish(ids ...string) {
	q.tb.Helper()
	var messages []amqp.Publishing
	for _, id := range ids {
		messages = append(messages, amqp.Publishing{MessageId: id, Body: []byte(id)})
	}
	require.NoError(q.tb, q.send(q.tb.Context(), messages...))
}

// state returns the numbers of consumers and of messages that are not delivered.
func (q *queue) state(name string) (state amqp.Queue, err error) {
	err = q.withChannel(func(ch *amqp.Channel) error {
		state, err = ch.QueueDeclarePassive(name, true, false, false, false, nil)
		return err
	})
	return state, err
}

// awaitLeft waits until the queue has no consumer and n messages. Without consumers, none is in flight.
func (q *queue) awaitLeft(n int) {
	q.tb.Helper()
	await(q.tb, "the messages that are left", func() bool {
		state, err := q.state(q.name)
		return err == nil && state.Consumers == 0 && state.Messages == n
	})
}

// take removes the next message from a queue.
func (q *queue) take(name string) (msg amqp.Delivery) {
	q.tb.Helper()
	await(q.tb, "a message in "+name, func() (found bool) {
		require.NoError(q.tb, q.withChannel(func(ch *amqp.Channel) (err error) {
			msg, found, err = ch.Get(name, true)
			return err
		}))
		return found
	})
	return msg
}

func (q *queue) options() rabbitmq.SourceOptions {
	return rabbitmq.SourceOptions{Logger: slog.New(slog.NewTextHandler(&q.log, nil))}
}

func (q *queue) source() ack.Source { return rabbitmq.Source(q.network.dial, q.name, q.options()) }

func await(tb testing.TB, what string, condition func() bool) {
	tb.Helper()
	for began := time.Now(); !condition(); time.Sleep(20 * time.Millisecond) {
		require.Less(tb, time.Since(began), patience, "waiting for %s", what)
	}
}

func tryReceive(tb testing.TB, s ack.Source, wait time.Duration) (ack.Delivery, error) {
	ctx, cancel := context.WithTimeout(tb.Context(), wait)
	defer cancel()
	return s.Receive(ctx)
}

// receive returns the next delivery, which must have the payload.
func receive(tb testing.TB, s ack.Source, payload string) ack.Delivery {
	tb.Helper()
	d, err := tryReceive(tb, s, patience)
	require.NoError(tb, err)
	require.Equal(tb, payload, string(d.Message().Payload))
	return d
}

func acknowledge(tb testing.TB, d ack.Delivery) {
	tb.Helper()
	confirmed, err := d.Ack(tb.Context())
	require.NoError(tb, err)
	require.False(tb, confirmed)
}

// stop ends the use of a source as a gate does.
func stop(tb testing.TB, s ack.Source) {
	tb.Helper()
	_, err := s.(ack.BufferedSource).StopFetching(tb.Context())
	require.NoError(tb, err)
	require.NoError(tb, s.(ack.BufferedSource).Flush(tb.Context()))
}

type logBuffer struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logBuffer) Write(line []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(line)
}

func (l *logBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.String()
}

// A network makes connections, and can cut them.
type network struct {
	url string

	mu      sync.Mutex
	failure error // of each dial, or nil
	sockets []net.Conn
	conns   []*amqp.Connection
}

func (n *network) dial() (*amqp.Connection, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.failure != nil {
		return nil, n.failure
	}
	conn, err := amqp.DialConfig(n.url, amqp.Config{Dial: func(kind, address string) (net.Conn, error) {
		socket, err := amqp.DefaultDial(patience)(kind, address)
		if err == nil {
			n.sockets = append(n.sockets, socket)
		}
		return socket, err
	}})
	if err == nil {
		n.conns = append(n.conns, conn)
	}
	return conn, err
}

// cut ends all connections as a crash does. Later dials fail with failure, unless it is nil.
func (n *network) cut(failure error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.failure = failure
	for _, socket := range n.sockets {
		_ = socket.Close()
	}
	n.sockets = nil
}

func (n *network) close() { n.cut(countersign.ErrClosed) }

func (n *network) openConnections() (open int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, conn := range n.conns {
		if !conn.IsClosed() {
			open++
		}
	}
	return open
}
