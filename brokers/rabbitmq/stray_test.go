package rabbitmq_test

import (
	"context"
	"log/slog"
	"testing"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/ops"
	"github.com/countersign/countersign/store/memory"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

var stray = amqp.Publishing{Body: []byte("by hand")}

// consumeUntilLast runs a consumer until it has handled a message with the key "last", and returns its error.
func (q *queue) consumeUntilLast(db *memory.Store, o rabbitmq.SourceOptions) error {
	ctx, stop := context.WithTimeout(q.tb.Context(), patience)
	defer stop()
	return ack.Once(ctx, rabbitmq.Source(q.network.dial, q.name, o), db, "handler", func(_ context.Context, _ *memory.Tx, m ack.Message) (bool, error) {
		assert.NotEmpty(q.tb, m.Key)
		if m.Key == "last" {
			stop()
		}
		return true, nil
	}, ack.Options{Concurrency: 1, Logger: slog.New(slog.DiscardHandler)})
}

func TestStrayIsKeptAtEveryStart(t *testing.T) {
	t.Parallel()
	for name, arguments := range map[string]amqp.Table{"classic": nil, "quorum": quorum()} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q := newQueue(t, arguments)
			for range 10 {
				large := amqp.Publishing{MessageId: "last", Body: make([]byte, 1<<20)} // arrives well after the stray
				require.NoError(t, q.send(t.Context(), stray, stray, large))
				db := memory.New()
				require.ErrorIs(t, q.consumeUntilLast(db, rabbitmq.SourceOptions{}), context.Canceled)
				q.awaitLeft(0)

				refused := must(db.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{})).Deliveries
				require.Len(t, refused, 2)
				for _, d := range refused {
					assert.Equal(t, ack.Malformed, d.Refusal, "this refusal raises the alarm")
					letters := must(ops.ReadDeadLetters(t.Context(), db, countersign.NewSubject(countersign.DeliverySubject, d.Key)))
					require.Len(t, letters, 1)
					assert.Equal(t, stray.Body, letters[0].Body)
				}
			}
		})
	}
}

func TestStrayThatHasEndedEarlierStartsIsKeptWhenAnIDFollows(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum())
	require.NoError(t, q.send(t.Context(), stray))
	for range 3 {
		require.ErrorIs(t, q.consumeUntilLast(memory.New(), q.options()), countersign.ErrMalformed)
	}
	require.NoError(t, q.send(t.Context(), amqp.Publishing{Headers: amqp.Table{rabbitmq.HeaderID: "a"}}))
	c := pulltest.Consume(t, q.source(), ack.Options{}, nil)
	assert.Equal(t, stray.Body, q.take(q.dead).Body)
	assert.Equal(t, []string{"a"}, c.AwaitHandled(1))
}

func TestIDCountsAfterALostConnection(t *testing.T) {
	t.Parallel()
	q := newQueue(t, nil)
	q.publish("a")
	c := pulltest.Consume(t, q.source(), ack.Options{}, nil)
	c.AwaitHandled(1)
	q.network.cut(nil)
	require.NoError(t, q.send(t.Context(), stray))
	assert.Equal(t, stray.Body, q.take(q.dead).Body)
}

func TestStrayEndsASourceThatCouldLoseOrHandleIt(t *testing.T) {
	t.Parallel()
	for name, o := range map[string]rabbitmq.SourceOptions{
		"Key":          {Key: func(msg amqp.Delivery) string { return msg.MessageId }},
		"DropRejected": {DropRejected: true},
	} {
		q := newQueue(t, nil)
		require.NoError(t, q.send(t.Context(), amqp.Publishing{MessageId: "a"}, stray))
		assert.ErrorIs(t, q.consumeUntilLast(memory.New(), o), countersign.ErrMalformed, name)
		q.awaitLeft(1)
	}

	q := newQueue(t, nil)
	require.NoError(t, q.send(t.Context(), amqp.Publishing{MessageId: "a"}, stray))
	s := q.source()
	acknowledge(t, receive(t, s, ""))
	_, err := tryReceive(t, s, patience)
	assert.ErrorIs(t, err, countersign.ErrMalformed, "a loop of the user's")
}
