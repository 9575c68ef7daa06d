package ack_test

import (
	"context"
	"testing"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/testing/harness/tier"
	"github.com/stretchr/testify/assert"
)

// A connectedDelivery has no deadline. Its broker takes it back when its connection is lost, as RabbitMQ does.
type connectedDelivery struct {
	*timedDelivery
	connection context.Context
}

func (d connectedDelivery) Extend(context.Context) error {
	if d.connection.Err() != nil {
		return countersign.ErrRefused
	}
	return nil
}

// deliverOn delivers messages of one order key on a connection.
func (s timedSource) deliverOn(connection context.Context, keys ...string) {
	for _, key := range keys {
		m := message(key, "")
		m.OrderKey = "customer"
		s.oneShotBroker <- connectedDelivery{&timedDelivery{message: m}, connection}
	}
}

// loseLine starts a consumer, and ends its connection while it has the messages "0" to "9" of one order key. The
// handler of the first takes so long that the consumer notices the loss of all others before their turn.
func loseLine(t *testing.T, run consumer) (timedSource, *script) {
	t.Helper()
	source := newTimedSource(ack.UnknownLimit)
	s := &script{}
	startConsumer(t, func(ctx context.Context) error {
		return run(ctx, source, newStore(), ack.Options{Logger: quiet}, func(m ack.Message) error {
			if m.Key == "0" {
				time.Sleep(12 * time.Second)
			}
			return s.handle(m)
		})
	})
	connection, lose := context.WithCancel(t.Context())
	source.deliverOn(connection, numbered(10)...)
	time.Sleep(time.Second)
	lose()
	return source, s
}

func TestBrokerOutageKeepsTheOrderOfAKey(t *testing.T) {
	tier.Slow(t)
	for outage := time.Second; outage < 6*time.Minute; outage += 13 * time.Second {
		t.Run(outage.String(), func(t *testing.T) {
			onBothConsumers(t, func(t *testing.T, run consumer) {
				source, s := loseLine(t, run)
				time.Sleep(outage)
				source.deliverOn(t.Context(), numbered(11)...)
				time.Sleep(time.Minute)
				assert.Equal(t, numbered(11), s.succeeded())
			})
		})
	}
}

func TestKeyWaitsOnceForAllMessagesThatAnotherConsumerHasTaken(t *testing.T) {
	for name, comeAgain := range map[string][]string{"all": {"10"}, "every second": {"2", "4", "6", "8", "10"}} {
		t.Run(name, func(t *testing.T) {
			onBothConsumers(t, func(t *testing.T, run consumer) {
				source, s := loseLine(t, run)
				time.Sleep(15 * time.Second)
				source.deliverOn(t.Context(), comeAgain...)
				time.Sleep(30 * time.Second)
				assert.Equal(t, append([]string{"0"}, comeAgain...), s.succeeded())
			})
		})
	}
}
