package rabbitmq_test

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/internal/broker/receiving"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/store/memory"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// beyondLimit is more deliveries than a quorum queue allows by default.
const beyondLimit = 25

// The other tests of the limit would pass for no reason if the broker had none.
func TestDefaultQuorumQueueDropsMessages(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum())
	q.publish("a", "b")
	count := 0
	require.NoError(t, q.withChannel(func(ch *amqp.Channel) error {
		require.NoError(t, ch.Qos(1, 0, false))
		for msg := range must(ch.Consume(q.name, "", false, false, false, false, nil)) {
			if msg.MessageId == "b" {
				break
			}
			count++
			require.NoError(t, msg.Nack(false, true))
		}
		return nil
	}))
	assert.Equal(t, 21, count)
}

func TestGivingBackUsesUpNoDeliveries(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum())
	q.publish("a")
	s := q.source()
	for n := 1; n <= beyondLimit; n++ {
		d := receive(t, s, "a")
		require.Equal(t, n, d.Message().ReceiveCount)
		d.Message().Payload[0] = 'x' // as a careless handler does
		require.NoError(t, d.Nack(t.Context(), "on purpose", 0))
	}
	stop(t, s)
	assert.EqualValues(t, 1, q.take(q.name).Headers["x-delivery-count"])
}

func TestCrashesDropNoMessage(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum())
	require.NoError(t, q.withChannel(func(ch *amqp.Channel) error {
		require.NoError(t, ch.QueueBind(q.name, q.name+".event", "amq.direct", false, nil))
		for _, id := range []string{"a", "b"} {
			require.NoError(t, ch.Publish("amq.direct", q.name+".event", false, false, amqp.Publishing{MessageId: id, UserId: "guest"}))
		}
		return nil
	}))
	q.awaitLeft(2)
	options := q.options()
	options.Key = func(msg amqp.Delivery) string {
		return fmt.Sprint(msg.Exchange, msg.RoutingKey, msg.UserId, msg.MessageId)
	}
	keyOf := func(id string) string { return "amq.direct" + q.name + ".eventguest" + id }
	// Each crash during a move doubles a message. The queue gets empty only if the source can fetch all copies.
	roomy := receiving.WithConsumer(t.Context(), func(caller *receiving.Consumer) { caller.Capacity = func() int { return 1024 } })
	var s ack.Source
	for range beyondLimit { // the second message is fetched, and never received
		s = rabbitmq.Source(q.network.dial, q.name, options)
		ctx, cancel := context.WithTimeout(roomy, patience)
		d, err := s.Receive(ctx)
		cancel()
		require.NoError(t, err)
		require.Empty(t, d.Message().Payload)
		assert.Contains(t, []string{keyOf("a"), keyOf("b")}, d.Message().Key)
		await(t, "the second message", func() bool { return must(q.state(q.name)).Messages == 0 })
		q.network.cut(nil)
	}
	keys := map[string]bool{}
	for len(keys) < 2 { // a crash during a move doubles a message
		keys[receive(t, s, "").Message().Key] = true
	}
	assert.Equal(t, map[string]bool{keyOf("a"): true, keyOf("b"): true}, keys)
}

func TestMessageWithoutIDStaysThroughRestarts(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum())
	require.NoError(t, q.send(t.Context(), amqp.Publishing{Body: []byte("a")}))
	for range beyondLimit {
		source := rabbitmq.Source(q.network.dial, q.name, rabbitmq.SourceOptions{DropRejected: true})
		err := ack.Once(t.Context(), source, memory.New(), "handler", func(context.Context, *memory.Tx, ack.Message) (bool, error) {
			t.Error("a message without a key was handled")
			return true, nil
		}, ack.Options{})
		require.ErrorIs(t, err, countersign.ErrMalformed)
		require.ErrorContains(t, err, "option Key")
	}
	assert.Zero(t, q.network.openConnections())
	assert.Equal(t, "a", string(q.take(q.name).Body))
}

func TestKeyOptionNamesMessagesOfOtherSenders(t *testing.T) {
	t.Parallel()
	q := newQueueWithDeadLetters(t, nil)
	options := q.options()
	options.Key = func(msg amqp.Delivery) string { return msg.CorrelationId }
	s := rabbitmq.Source(q.network.dial, q.name, options)
	for key, body := range map[string]string{"empty": "", "binary": "\x00\xff\r\n", "": "no key"} {
		require.NoError(t, q.send(t.Context(), amqp.Publishing{CorrelationId: key, Body: []byte(body)}))
		d := receive(t, s, body)
		assert.Equal(t, key, d.Message().Key)
		require.NoError(t, d.Reject(t.Context(), "on purpose"))
		assert.Equal(t, body, string(q.take(q.dead).Body))
	}
	stop(t, s)

	require.NoError(t, q.recreate(nil))
	require.NoError(t, q.send(t.Context(), amqp.Publishing{Body: []byte("no key")}))
	s = rabbitmq.Source(q.network.dial, q.name, rabbitmq.SourceOptions{Key: options.Key, DropRejected: true})
	_, err := tryReceive(t, s, patience)
	assert.ErrorIs(t, err, countersign.ErrMalformed, "a wrong Key must not drop all messages")
	stop(t, s)
	q.awaitLeft(1)
}

func TestMessageOfADelivery(t *testing.T) {
	t.Parallel()
	q := newQueue(t, nil)
	at := time.Unix(1_767_225_600, 0)
	require.NoError(t, q.send(t.Context(),
		amqp.Publishing{MessageId: "a", Timestamp: at, Headers: amqp.Table{rabbitmq.HeaderID: []byte("own"), "Traceparent": "trace", "x-delivery-count": int64(19)}},
		amqp.Publishing{MessageId: "b", Timestamp: time.Unix(at.UnixMilli(), 0)}))
	s := q.source()
	m := receive(t, s, "").Message()
	assert.Equal(t, ack.Message{ID: m.ID, Key: "own", Payload: m.Payload, ReceiveCount: 1, PublishedAt: at, Traceparent: "trace"}, m)
	m = receive(t, s, "").Message()
	assert.Equal(t, "b", m.Key)
	assert.Zero(t, m.PublishedAt, "milliseconds are no time")
}

func TestLateAcknowledgmentRemovesNoOtherMessage(t *testing.T) {
	t.Parallel()
	q := newQueue(t, nil)
	q.publish("a")
	s := q.source()
	late := receive(t, s, "a")
	q.network.cut(nil)
	q.take(q.name)
	q.publish("b")
	receive(t, s, "b") // with the same delivery tag
	_, err := late.Ack(t.Context())
	assert.ErrorIs(t, err, amqp.ErrClosed)
	stop(t, s)
	q.awaitLeft(1)
}

func TestConsumerTimeoutClosesTheChannel(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum("x-consumer-timeout", 1000))
	q.publish("a")
	s := q.source()
	slow := receive(t, s, "a")
	again := receive(t, s, "a")
	assert.Equal(t, 2, again.Message().ReceiveCount)
	assert.Contains(t, q.log.String(), "timed out")
	_, err := slow.Ack(t.Context())
	assert.Error(t, err)
	stop(t, s)
	await(t, "the end of all connections", func() bool { return q.network.openConnections() == 0 })
}

func TestWaitingMessagesDoNotBlockTheQueue(t *testing.T) {
	t.Parallel()
	const failing = 40 // more than are fetched
	q := newQueue(t, quorum())
	for i := range failing {
		q.publish(strconv.Itoa(i))
	}
	q.publish("good")
	s := q.source()
	isReached := false
	await(t, "the message behind those that fail", func() bool {
		for range failing {
			d := must(tryReceive(t, s, patience))
			isReached = isReached || d.Message().Key == "good"
			require.NoError(t, d.Nack(t.Context(), "on purpose", 200*time.Millisecond))
		}
		return isReached
	})
	keys := map[string]bool{}
	for len(keys) <= failing {
		d := must(tryReceive(t, s, patience))
		keys[d.Message().Key] = true
		acknowledge(t, d)
	}
}

func TestFailingKeysFillThePrefetch(t *testing.T) {
	t.Parallel()
	for concurrency, room := range map[int]int{0: 128, 100: 200} {
		q := newQueue(t, nil)
		var messages []amqp.Publishing
		for i := range room + 10 {
			key := strconv.Itoa(i)
			messages = append(messages, amqp.Publishing{MessageId: key, Headers: amqp.Table{rabbitmq.HeaderKey: key}})
		}
		require.NoError(t, q.send(t.Context(), messages...))
		pulltest.CheckRoom(t, q.source(), ack.Options{Concurrency: concurrency}, room)
	}
}

func TestDeclaredLimitEndsInARecordedDeadLetter(t *testing.T) {
	t.Parallel()
	q := newQueue(t, nil)
	require.NoError(t, q.recreate(quorum("x-delivery-limit", 1, "x-dead-letter-exchange", "", "x-dead-letter-routing-key", q.dead,
		"x-message-ttl", 3_600_000, "x-single-active-consumer", true)))
	q.publish("a")
	db := memory.New()
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	tries := 0
	running.Go(func() {
		source := rabbitmq.Source(q.network.dial, q.name, rabbitmq.SourceOptions{})
		assert.ErrorIs(t, ack.Once(ctx, source, db, "handler", func(context.Context, *memory.Tx, ack.Message) (bool, error) {
			tries++
			return false, errors.New("on purpose")
		}, ack.Options{Logger: slog.New(slog.DiscardHandler)}), context.Canceled)
	})
	assert.Equal(t, "a", string(q.take(q.dead).Body))
	page := must(db.ListRefusedDeliveries(t.Context(), ack.ListRefusedDeliveries{Key: "handler:a"}))
	cancel()
	running.Wait()
	assert.Equal(t, 2, tries)
	require.Len(t, page.Deliveries, 1)
	assert.Equal(t, ack.Exhausted, page.Deliveries[0].Refusal)
	q.awaitLeft(0)
}

func TestStopHandsOverLastDeliveries(t *testing.T) {
	t.Parallel()
	q := newQueueWithDeadLetters(t, quorum("x-delivery-limit", 0))
	q.publish("a", "fetched")
	s := q.source()
	acknowledge(t, receive(t, s, "a"))
	await(t, "the second message", func() bool { return must(q.state(q.name)).Messages == 0 })
	last := must(s.(ack.BufferedSource).StopFetching(t.Context()))
	require.Len(t, last, 1)
	assert.True(t, last[0].Message().LastDelivery)
	require.NoError(t, last[0].Nack(t.Context(), "exhausted", 0))
	assert.Equal(t, "fetched", string(q.take(q.dead).Body))
}

func TestDeadLetterExchangeWithoutQueueDropsNothing(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum("x-dead-letter-exchange", "amq.direct"))
	q.publish("a")
	s := rabbitmq.Source(q.network.dial, q.name, rabbitmq.SourceOptions{Logger: q.options().Logger})
	assert.ErrorContains(t, receive(t, s, "a").Reject(t.Context(), "on purpose"), "NO_ROUTE")

	require.NoError(t, q.withChannel(func(ch *amqp.Channel) error { return ch.QueueBind(q.dead, q.name, "amq.direct", false, nil) }))
	require.NoError(t, receive(t, s, "a").Reject(t.Context(), "on purpose"))
	assert.Equal(t, "a", string(q.take(q.dead).Body))
}

func TestDeadLetterKeepsTheMessage(t *testing.T) {
	t.Parallel()
	q := newQueueWithDeadLetters(t, nil)
	other := newQueue(t, nil)
	require.NoError(t, q.send(t.Context(), amqp.Publishing{
		MessageId: "a", Body: []byte("a"), ContentType: "text/plain", Expiration: "3600000", UserId: "guest",
		Headers: amqp.Table{"own": int32(7), "CC": []any{other.name}, rabbitmq.HeaderQueue: "of an earlier letter"},
	}))
	s := q.source()
	d := receive(t, s, "a")
	require.NoError(t, d.Reject(t.Context(), "a reason"))
	acknowledge(t, d) // a second answer counts for nothing
	letter := q.take(q.dead)
	assert.Equal(t, amqp.Table{
		"own": int32(7), rabbitmq.HeaderID: "a", rabbitmq.HeaderReason: "a reason", rabbitmq.HeaderExchange: "", rabbitmq.HeaderRoutingKey: q.name,
		rabbitmq.HeaderQueue: q.name,
	}, letter.Headers)
	assert.Equal(t, "text/plain", letter.ContentType)
	assert.Empty(t, letter.Expiration)
	assert.Equal(t, amqp.Persistent, letter.DeliveryMode)
	other.awaitLeft(1)
	q.publish("b")
	receive(t, s, "b")
	assert.Empty(t, q.log.String())
}

func TestMessageThatTheDeadLetterQueueRefusesIsKeptInTheStore(t *testing.T) {
	t.Parallel()
	q := newQueueWithDeadLetters(t, quorum())
	require.NoError(t, q.delete(q.dead))
	require.NoError(t, q.declare(q.dead, amqp.Table{"x-max-length-bytes": 100, "x-overflow": "reject-publish"}))
	body := make([]byte, 200)
	require.NoError(t, q.send(t.Context(), amqp.Publishing{MessageId: "a", Body: body}))
	pulltest.CheckLetterInStore(t, q.source(), body)
	q.awaitLeft(0)
}

func TestMessagesWithoutIDsEndNoConsumer(t *testing.T) {
	t.Parallel()
	stray := amqp.Publishing{Body: []byte("by hand")}
	q := newQueue(t, quorum())
	require.NoError(t, q.send(t.Context(), stray))
	c := pulltest.Consume(t, q.source(), ack.Options{}, nil)
	pulltest.Await(t, "the refusal", func() bool { return len(c.Refusals()) == 1 })
	c.Stop()
	q.awaitLeft(0)

	require.NoError(t, q.withDeadLetters(q.dead).send(t.Context(), stray, amqp.Publishing{MessageId: "a"}))
	c = pulltest.Consume(t, q.source(), ack.Options{}, nil)
	assert.Equal(t, stray.Body, q.take(q.dead).Body)
	assert.Equal(t, []string{"a"}, c.AwaitHandled(1))
}

func TestRejectedMessageIsDroppedOnRequest(t *testing.T) {
	t.Parallel()
	q := newQueue(t, nil)
	q.publish("a")
	s := rabbitmq.Source(q.network.dial, q.name, rabbitmq.SourceOptions{DropRejected: true})
	require.NoError(t, receive(t, s, "a").Reject(t.Context(), "on purpose"))
	stop(t, s)
	q.awaitLeft(0)
}

func TestDeletedQueueEndsTheSource(t *testing.T) {
	t.Parallel()
	q := newQueue(t, quorum())
	q.publish("a")
	s := q.source()
	acknowledge(t, receive(t, s, "a"))
	require.NoError(t, q.delete(q.name))
	deletedAt := time.Now()
	_, err := tryReceive(t, s, patience)
	assert.ErrorIs(t, err, countersign.ErrClosed)
	assert.GreaterOrEqual(t, time.Since(deletedAt), time.Second, "a deletion that is under way has time to end")
	_, err = q.state(q.name)
	assert.Error(t, err, "reading its settings has not declared it")
}

func TestUnsafeSettingsAreRefused(t *testing.T) {
	t.Parallel()
	q := newQueue(t, nil)
	refuses := func(setting string, s ack.Source) {
		t.Helper()
		_, err := tryReceive(t, s, patience)
		assert.ErrorIs(t, err, countersign.ErrMalformed, setting)
		assert.ErrorContains(t, err, setting)
	}
	refuses("queue must have a name", rabbitmq.Source(q.network.dial, "", q.options()))
	recovering := func() (*amqp.Connection, error) {
		return amqp.DialConfig(q.url, amqp.Config{Recovery: &amqp.Recovery{}})
	}
	refuses("Config.Recovery", rabbitmq.Source(recovering, q.name, q.options()))

	for _, test := range []struct {
		setting                              string
		isDurable, isAutoDelete, isExclusive bool
		arguments                            amqp.Table
	}{
		{setting: "x-delivery-limit is set without x-dead-letter-exchange", isDurable: true, arguments: quorum("x-delivery-limit", 5, "x-max-length", 1000)},
		{setting: "x-queue-type is stream", isDurable: true, arguments: amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeStream}},
		{setting: "durable is false"},
		{setting: "auto_delete is true", isDurable: true, isAutoDelete: true},
		{setting: "exclusive is true", isExclusive: true},
	} {
		require.NoError(t, q.delete(q.name))
		require.NoError(t, q.withChannel(func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare(q.name, test.isDurable, test.isAutoDelete, test.isExclusive, false, test.arguments)
			return err
		}))
		refuses(test.setting, q.source())
	}
	for _, arguments := range []amqp.Table{
		{"x-dead-letter-exchange": ""}, // it leads back to the queue
		{"x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": strings.Repeat("x", 200)}, // the broker cuts it off
	} {
		require.NoError(t, q.recreate(arguments))
		q.publish("a")
		s := q.source()
		assert.ErrorContains(t, receive(t, s, "a").Reject(t.Context(), "on purpose"), "DropRejected")
		stop(t, s)
	}
	assert.Zero(t, q.network.openConnections())

	require.NoError(t, q.recreate(quorum("x-delivery-limit", -1)))
	q.publish("a")
	assert.False(t, receive(t, q.source(), "a").Message().LastDelivery)
	assert.Nil(t, rabbitmq.Source(nil, q.name, q.options()))
}

func TestRunningSourcePausesWhileItsQueueIsUnsafe(t *testing.T) {
	t.Parallel()
	q := newQueue(t, nil)
	q.publish("a")
	s := q.source()
	acknowledge(t, receive(t, s, "a"))
	require.NoError(t, q.recreate(quorum("x-delivery-limit", 5)))
	q.publish("untouched")
	_, err := tryReceive(t, s, patience)
	require.ErrorContains(t, err, "x-delivery-limit")
	assert.NotErrorIs(t, err, countersign.ErrRefused)
	q.awaitLeft(1)

	require.NoError(t, q.recreate(nil))
	q.publish("b")
	receive(t, s, "b")
}
