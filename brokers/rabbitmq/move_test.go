package rabbitmq_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/internal/testing/serverenv"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// newLimitedQueue returns a quorum queue whose limit comes from a policy, so that no client can read it.
func newLimitedQueue(t *testing.T, limit int) *queue {
	t.Helper()
	q := newQueue(t, nil)
	_, err := serverenv.RabbitMQ.SharedControl(t).Admin(t.Context(), "set_policy", q.name, "^"+q.name+"$", fmt.Sprintf(`{"delivery-limit":%d}`, limit))
	require.NoError(t, err)
	require.NoError(t, q.recreate(quorum()))
	return q
}

// publishOrdered sends messages with one order key. Their ids and bodies are the key and a number.
func (q *queue) publishOrdered(key string, count int) (ids []string) {
	var messages []amqp.Publishing
	for i := range count {
		id := key + strconv.Itoa(i)
		ids = append(ids, id)
		messages = append(messages, amqp.Publishing{MessageId: id, Body: []byte(id), Headers: amqp.Table{rabbitmq.HeaderKey: key}})
	}
	require.NoError(q.tb, q.send(q.tb.Context(), messages...))
	return ids
}

// A consumer is a running ack.Once.
type consumer struct {
	stop func()

	mu    sync.Mutex
	tried []string
}

func (q *queue) consume(s ack.Source, db *memory.Store, failure error) *consumer {
	ctx, cancel := context.WithCancel(q.tb.Context())
	var running sync.WaitGroup
	c := &consumer{stop: func() {
		cancel()
		running.Wait()
	}}
	q.tb.Cleanup(c.stop)
	running.Go(func() {
		err := ack.Once(ctx, s, db, "handler", func(_ context.Context, _ *memory.Tx, m ack.Message) (bool, error) {
			c.mu.Lock()
			defer c.mu.Unlock()
			c.tried = append(c.tried, m.Key)
			return true, failure
		}, ack.Options{Concurrency: 4, Logger: slog.New(slog.DiscardHandler)})
		assert.ErrorIs(q.tb, err, context.Canceled)
	})
	return c
}

func (c *consumer) awaitTries(t *testing.T, count int) (tried []string) {
	t.Helper()
	await(t, "the handler", func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		tried = slices.Clone(c.tried)
		return len(tried) >= count
	})
	return tried
}

func TestStopsLoseNothingToAPolicyAndKeepTheOrder(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct{ limit, ordered int }{
		"without a key":           {1, 0},
		"all of a key is fetched": {1, 5},
		"more than is fetched":    {2, 40},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q := newLimitedQueue(t, c.limit)
			want := q.publishOrdered("k", c.ordered)
			if c.ordered == 0 {
				q.publish("a")
				want = []string{"a"}
			}
			db := memory.New()
			for range 6 {
				failing := q.consume(q.source(), db, errors.New("on purpose"))
				require.Equal(t, want[0], failing.awaitTries(t, 1)[0])
				await(t, "the prefetch", func() bool { return must(q.state(q.name)).Messages == max(len(want)-16, 0) })
				failing.stop()
				q.awaitLeft(len(want))
			}
			assert.Equal(t, want, q.consume(q.source(), db, nil).awaitTries(t, len(want)))
		})
	}
}

func TestLostConnectionsLoseNothingToAPolicy(t *testing.T) {
	t.Parallel()
	q := newLimitedQueue(t, 2)
	q.publish("a")
	s := q.source()
	for range 7 {
		receive(t, s, "a")
		q.network.cut(nil)
	}
}

func TestSingleActiveConsumerStaysActiveUntilItsMessagesAreBack(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum(amqp.SingleActiveConsumerArg, true))
	ids := q.publishOrdered("k", 20)
	active := q.source()
	receive(t, active, ids[0])
	next := q.source()
	_, err := tryReceive(t, next, quietTime)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	must(active.(ack.BufferedSource).StopFetching(t.Context()))
	_, err = tryReceive(t, next, quietTime)
	require.ErrorIs(t, err, context.DeadlineExceeded)
	stop(t, active)
	receive(t, next, ids[0])
}

func TestInternalExchangeGetsARejectedMessageFromTheBroker(t *testing.T) {
	t.Parallel()
	q := newQueue(t, nil)
	require.NoError(t, q.withChannel(func(ch *amqp.Channel) error {
		return errors.Join(ch.ExchangeDeclare(q.dead, amqp.ExchangeFanout, false, true, true, false, nil), ch.QueueBind(q.dead, "", q.dead, false, nil))
	}))
	require.NoError(t, q.recreate(quorum("x-dead-letter-exchange", q.dead)))
	db := memory.New()
	c := q.consume(rabbitmq.Source(q.network.dial, q.name, rabbitmq.SourceOptions{Logger: q.options().Logger}), db, nil)
	q.publish("a")
	c.awaitTries(t, 1)
	require.NoError(t, q.send(t.Context(), amqp.Publishing{MessageId: "a", Body: []byte("another")}))
	assert.Equal(t, "another", string(q.take(q.dead).Body))
	letters := must(ops.ReadDeadLetters(t.Context(), db, countersign.NewSubject(countersign.DeliverySubject, "handler:a")))
	require.Len(t, letters, 1, "nobody can tell whether the exchange leads to a queue")
	assert.Equal(t, q.name, letters[0].Subject)
}

func TestMessageExpiresWithItsShorterTimeToLive(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum(amqp.QueueMessageTTLArg, 7_200_000))
	sent := time.Now().Add(-time.Minute).Truncate(time.Second)
	require.NoError(t, q.send(t.Context(),
		amqp.Publishing{MessageId: "queue's", Timestamp: sent},
		amqp.Publishing{MessageId: "own", Timestamp: sent, Expiration: "3600000"},
		amqp.Publishing{MessageId: "old event", Timestamp: sent.AddDate(-1, 0, 0)}))
	s := q.source()
	assert.Equal(t, 2*time.Hour, receive(t, s, "").Message().ExpiresAt.Sub(sent))
	assert.Equal(t, time.Hour, receive(t, s, "").Message().ExpiresAt.Sub(sent))
	assert.WithinDuration(t, time.Now().Add(2*time.Hour), receive(t, s, "").Message().ExpiresAt, patience)
}
