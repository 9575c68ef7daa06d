package rabbitmq

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
)

// The message was retried through an exchange before it was rejected, so its key came from the retry's route.
func TestShovelledLetterKeepsTheRouteOfItsKey(t *testing.T) {
	death := amqp.Table{"queue": "payments", "exchange": "orders", "routing-keys": []any{"orders.placed"}}
	letter := amqp.Delivery{RoutingKey: "payments", Headers: amqp.Table{
		deathsHeader: []any{death}, HeaderExchange: "orders", HeaderRoutingKey: "orders.retried",
	}}
	assert.Equal(t, "orders.retried", (&source{queue: "payments"}).restore(letter).RoutingKey)
}

// A reader of dead letters has no Key function, and can reject a letter again.
func TestSecondLetterKeepsTheSendersID(t *testing.T) {
	letter := amqp.Delivery{Headers: amqp.Table{
		HeaderID: "placed/event-1", HeaderSenderID: "event-1", HeaderReason: "in doubt",
	}}
	assert.Equal(t, "event-1", senderIDOf(letter))
}
