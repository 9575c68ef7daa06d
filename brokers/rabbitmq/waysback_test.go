package rabbitmq_test

import (
	"cmp"
	"testing"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/rabbitmq"
	"github.com/countersign/countersign/internal/testing/brokerrun"
	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/countersign/countersign/internal/testing/serverenv"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

func TestWaysBack(t *testing.T) {
	t.Parallel()
	serverenv.RabbitMQ.Address(t)
	brokerrun.RunWaysBack(t, brokerrun.WaysBack[*exchange]{
		New:       newExchange,
		HasTopics: true,
		Ways: []brokerrun.Way[*exchange]{
			{Name: "shovel", Letter: brokerrun.OurLetter, IsPrivate: true, Send: (*exchange).shovel},
			{Name: "with the sender's id", Letter: brokerrun.OurLetter, Send: (*exchange).sendWithSendersID},
			{Name: "shovel", Letter: brokerrun.BrokersLetter, IsPrivate: true, Send: func(x *exchange) {
				x.exhaust()
				x.shovel()
			}},
			{Name: "shovel twice with its route", Letter: brokerrun.BrokersLetter, IsPrivate: true, Send: func(x *exchange) {
				letter := x.exhaustTwice()
				letter.Headers[rabbitmq.HeaderExchange] = x.name
				letter.Headers[rabbitmq.HeaderRoutingKey] = placed
				x.sendTo("", x.name, letter)
			}},
			{Name: "to its exchange", Letter: brokerrun.BrokersLetter, Send: func(x *exchange) {
				x.exhaust()
				letter := x.take(x.dead)
				death := letter.Headers["x-death"].([]any)[0].(amqp.Table)
				x.sendTo(death["exchange"].(string), death["routing-keys"].([]any)[0].(string), republished(letter))
			}},
		},
	})
}

// An exchange is a [brokerrun.Topic] with a quorum queue for each consumer. The embedded queue is the first consumer's.
type exchange struct{ *queue }

const placed = "orders.placed"

func newExchange(t *testing.T, letter brokerrun.Letter) *exchange {
	x := &exchange{queue: newQueue(t, quorum())}
	if letter != brokerrun.StoredLetter {
		x.withDeadLetters(x.dead)
	}
	x.do(func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(x.name, "topic", true, false, false, false, nil)
	})
	t.Cleanup(func() { x.do(func(ch *amqp.Channel) error { return ch.ExchangeDelete(x.name, false, false) }) })
	return x
}

func (x *exchange) do(f func(ch *amqp.Channel) error) {
	x.tb.Helper()
	require.NoError(x.tb, x.withChannel(f))
}

var keyFunctions = map[brokerrun.KeyRule]func(amqp.Delivery) string{
	brokerrun.KindAndID: func(msg amqp.Delivery) string {
		return msg.RoutingKey + "/" + cmp.Or(headerText(msg, rabbitmq.HeaderID), msg.MessageId)
	},
	brokerrun.PayloadKey: func(msg amqp.Delivery) string { return string(msg.Body) },
	brokerrun.NoKey:      func(amqp.Delivery) string { return "" },
}

func headerText(msg amqp.Delivery, name string) string {
	text, _ := msg.Headers[name].(string)
	return text
}

func (x *exchange) sendTo(exchange, routingKey string, msg amqp.Publishing) {
	msg.DeliveryMode = amqp.Persistent
	x.do(func(ch *amqp.Channel) error {
		require.NoError(x.tb, ch.Confirm(false))
		confirmation, err := ch.PublishWithDeferredConfirm(exchange, routingKey, false, false, msg)
		require.NoError(x.tb, err)
		require.True(x.tb, confirmation.Wait())
		return nil
	})
}

func (x *exchange) Publish(id string, payload []byte) {
	x.sendTo(x.name, placed, amqp.Publishing{MessageId: id, Timestamp: time.Now(), Body: payload})
}

func (x *exchange) Source(consumer string, key brokerrun.KeyRule) ack.Source {
	name := x.name
	options := x.options()
	options.Key = keyFunctions[key]
	if consumer != brokerrun.FirstConsumer {
		name += "." + consumer
		require.NoError(x.tb, x.declare(name, quorum()))
		x.tb.Cleanup(func() { _ = x.delete(name) })
	}
	x.do(func(ch *amqp.Channel) error { return ch.QueueBind(name, "orders.*", x.name, false, nil) })
	return rabbitmq.Source(x.network.dial, name, options)
}

// exhaust lets the broker dead-letter the next message of the first consumer's queue.
func (x *exchange) exhaust() {
	await(x.tb, "a message to reject", func() (found bool) {
		x.do(func(ch *amqp.Channel) error {
			msg, isThere, err := ch.Get(x.name, false)
			found = isThere
			if err != nil || !found {
				return err
			}
			return msg.Reject(false)
		})
		return found
	})
}

// exhaustTwice returns the letter of a message that the broker has dead-lettered again after a shovel.
func (x *exchange) exhaustTwice() amqp.Publishing {
	x.exhaust()
	x.shovel()
	x.exhaust()
	letter := x.take(x.dead)
	deaths := letter.Headers["x-death"].([]any)
	require.Len(x.tb, deaths, 1)
	require.Equal(x.tb, []any{x.name}, deaths[0].(amqp.Table)["routing-keys"])
	return republished(letter)
}

// republished returns what a shovel makes of a message.
func republished(msg amqp.Delivery) amqp.Publishing {
	return amqp.Publishing{Headers: msg.Headers, MessageId: msg.MessageId, Timestamp: msg.Timestamp, Body: msg.Body}
}

// shovel moves the dead letter to the first consumer's queue, as a shovel with a destination queue does.
func (x *exchange) shovel() { x.sendTo("", x.name, republished(x.take(x.dead))) }

func (x *exchange) sendToOrigin(letter amqp.Delivery) {
	x.sendTo(headerText(letter, rabbitmq.HeaderExchange), headerText(letter, rabbitmq.HeaderRoutingKey), republished(letter))
}

func (x *exchange) sendWithSendersID() {
	letter := x.take(x.dead)
	letter.Headers[rabbitmq.HeaderID] = cmp.Or(headerText(letter, rabbitmq.HeaderSenderID), headerText(letter, rabbitmq.HeaderID))
	x.sendToOrigin(letter)
}

func TestReturnedLetterCanBeRejectedAgain(t *testing.T) {
	t.Parallel()
	x := newExchange(t, brokerrun.OurLetter)
	brokerrun.CheckSecondLetter(t, x, x.shovel)
}

// An operator's script may set the MessageId to the letter's key. Any other MessageId is a new key.
func TestReturnedLetterWithAnotherMessageID(t *testing.T) {
	t.Parallel()
	x := newExchange(t, brokerrun.OurLetter)
	options := x.options()
	options.Key = func(msg amqp.Delivery) string { return "placed/" + msg.MessageId }
	source := rabbitmq.Source(x.network.dial, x.name, options)
	defer stop(t, source)
	for messageID, want := range map[string]string{"event-1": "placed/event-1", "placed/event-1": "placed/event-1", "event-2": "placed/event-2"} {
		x.publish("event-1")
		require.NoError(t, receive(t, source, "event-1").Reject(t.Context(), "on purpose"))
		letter := republished(x.take(x.dead))
		letter.MessageId = messageID
		x.sendTo("", x.name, letter)
		d := receive(t, source, "event-1")
		require.Equal(t, want, d.Message().Key)
		acknowledge(t, d)
	}
}

func TestReturnedMessageHasTheRouteOfItsFirstDeathInThisQueue(t *testing.T) {
	t.Parallel()
	x := newExchange(t, brokerrun.OurLetter)
	death := func(queue, routingKey string) amqp.Table {
		return amqp.Table{"queue": queue, "exchange": x.name, "routing-keys": []any{routingKey, "a copy"}}
	}
	for _, c := range []struct {
		exchange, routingKey string
		deaths               []any
		want                 string
	}{
		{"", x.name, []any{death("retry", "retry"), death(x.name, "later"), death(x.name, placed), death("delay", "delay")}, placed},
		{"", x.name, []any{death("delay", placed)}, x.name},
		{"", x.name, []any{"no table", amqp.Table{"queue": x.name}}, x.name},
		{x.name, "orders.retried", []any{death(x.name, placed)}, "orders.retried"},
	} {
		source := x.Source(brokerrun.FirstConsumer, brokerrun.DefaultKey)
		x.sendTo(c.exchange, c.routingKey, amqp.Publishing{MessageId: "event-1", Headers: amqp.Table{"x-death": c.deaths}})
		m := pulltest.HandleNext(t, source)
		require.Equal(t, c.want, m.Kind)
		require.Equal(t, c.want, m.Subject)
	}
}

func TestReturnedMessageOfARetryQueueKeepsItsKind(t *testing.T) {
	t.Parallel()
	x := newExchange(t, brokerrun.BrokersLetter)
	require.NoError(t, x.delete(x.dead))
	require.NoError(t, x.declare(x.dead, amqp.Table{"x-message-ttl": 10, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": x.name}))
	source := x.Source(brokerrun.FirstConsumer, brokerrun.KindAndID)
	x.Publish("event-1", nil)
	x.exhaust()
	x.exhaust()
	m := pulltest.HandleNext(t, source)
	require.Equal(t, placed, m.Kind)
	require.Equal(t, placed+"/event-1", m.Key)
}

// A neighbour's letter comes back through the exchange, and then the broker dead-letters it from this queue.
func TestReturnedLetterKeepsTheSendersIDThroughAShovel(t *testing.T) {
	t.Parallel()
	x := newExchange(t, brokerrun.BrokersLetter)
	source := x.Source(brokerrun.FirstConsumer, brokerrun.DefaultKey)
	x.sendTo(x.name, placed, amqp.Publishing{Headers: amqp.Table{
		rabbitmq.HeaderID: "order-1", rabbitmq.HeaderSenderID: "event-1", rabbitmq.HeaderReason: "on purpose",
		rabbitmq.HeaderExchange: x.name, rabbitmq.HeaderRoutingKey: placed,
	}})
	x.exhaust()
	x.shovel()
	require.Equal(t, "event-1", pulltest.HandleNext(t, source).Key)
}
