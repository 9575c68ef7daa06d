package rabbitmq

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"reflect"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/countersign/countersign/relay"
	amqp "github.com/rabbitmq/amqp091-go"
)

// # Delayed exchanges
//
// An exchange of the plugin rabbitmq_delayed_message_exchange stores a message with the header x-delay, and routes it
// when the delay is over. Until then the message has reached no queue, so the broker also returns it. That return looks
// like one for a missing binding: a retry would add a copy each time, and ignoring it could lose a message. So the
// publisher asks the broker what sort of exchange it has sent to.

const (
	delayHeader = "x-delay"
	delayedType = "x-delayed-message"
)

// A returnMeaning says what has happened to a returned message that asks for a delay.
type returnMeaning int

const (
	returnIsLoss      returnMeaning = iota // the broker lacks the plugin, or the exchange is gone
	returnIsDelay                          // the exchange is a delayed one
	returnMayBeRouted                      // the exchange is another one, which can lead to a delayed one
	returnIsUnknown                        // the user may not ask
)

// lifetime returns for how long the broker's answer is reused. The broker logs an error for each question, so the
// answer of a healthy setup lasts longer. The others must end soon after a repair.
func (m returnMeaning) lifetime() time.Duration {
	if m == returnIsDelay {
		return time.Minute
	}
	return time.Second
}

// delayedExchanges interprets the returns of messages that ask for a delay. It is safe for concurrent use.
type delayedExchanges struct {
	probe func(exchange string) error // see [Dial.probeExchange]

	mu      sync.Mutex                // is held during a question, so that concurrent messages share it
	answers map[string]exchangeAnswer // by exchange
}

type exchangeAnswer struct {
	meaning   returnMeaning
	expiresAt time.Time
}

func newDelayedExchanges(probe func(exchange string) error) *delayedExchanges {
	return &delayedExchanges{probe: probe, answers: map[string]exchangeAnswer{}}
}

// judge returns the result of Publish for a returned message that asks for a delay.
func (d *delayedExchanges) judge(ctx context.Context, returned *returnedError) error {
	var meaning returnMeaning
	err := await(ctx, func() (err error) {
		meaning, err = d.meaningAt(ctx, returned.exchange)
		return err
	})
	if err != nil {
		return fmt.Errorf("rabbitmq: ask whether the exchange %q has delayed a message: %w", returned.exchange, err)
	}
	const doubt = "rabbitmq: the exchange %q has returned a message with " + delayHeader + ", which may arrive anyway: %s"
	switch meaning {
	case returnIsDelay:
		return nil
	case returnMayBeRouted:
		const remedy = "publish directly to the delayed exchange, or bind a queue to this one"
		return relay.Never(fmt.Errorf(doubt, returned.exchange, remedy))
	case returnIsUnknown:
		const remedy = "allow the publisher a second connection and to configure the exchange, so that it can see its type"
		return relay.Never(fmt.Errorf(doubt, returned.exchange, remedy))
	default:
		return returned
	}
}

func (d *delayedExchanges) meaningAt(ctx context.Context, exchange string) (returnMeaning, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if answer := d.answers[exchange]; time.Now().Before(answer.expiresAt) {
		return answer.meaning, nil
	}
	if ctx.Err() != nil {
		return 0, ctx.Err()
	}
	meaning, err := meaningOfRefusal(d.probe(exchange))
	if err != nil {
		return 0, err
	}
	now := time.Now()
	maps.DeleteFunc(d.answers, func(_ string, a exchangeAnswer) bool { return now.After(a.expiresAt) })
	d.answers[exchange] = exchangeAnswer{meaning: meaning, expiresAt: now.Add(meaning.lifetime())}
	return meaning, nil
}

// probeExchange returns the broker's refusal to declare the exchange as a delayed one. AMQP has no other way to learn a
// type. The declaration has an invalid argument, so it never creates an exchange. It has a connection of its own,
// because older brokers close that if they lack the plugin.
func (d Dial) probeExchange(exchange string) error {
	conn, err := d.connect()
	if err != nil {
		return err
	}
	defer closeConnection(conn)
	return withChannel(conn, func(ch *amqp.Channel) error {
		return ch.ExchangeDeclare(exchange, delayedType, true, false, false, false, amqp.Table{"alternate-exchange": false})
	})
}

// meaningOfRefusal reads the result of a probe, and returns any other error. The broker checks in this order: that it
// knows the type, the permission, the type of the existing exchange, and then all else.
func meaningOfRefusal(err error) (returnMeaning, error) {
	if err == nil { // the declaration fits the exchange
		return returnIsDelay, nil
	}
	if hasCode(err, amqp.AccessRefused) { // the client also reports a limit on connections with this code
		return returnIsUnknown, nil
	}
	if !hasCode(err, amqp.PreconditionFailed) && !hasCode(err, amqp.CommandInvalid) {
		return 0, err
	}
	switch text := err.Error(); {
	case strings.Contains(text, " - inequivalent arg 'type'"):
		return returnMayBeRouted, nil
	case strings.Contains(text, " - inequivalent arg '"):
		return returnIsDelay, nil
	}
	return returnIsLoss, nil
}

// asksForDelay reports whether a delayed exchange would store the message. It routes all others at once, so their
// return has its usual meaning. The default exchange leads only to queues.
func (m outgoing) asksForDelay() bool {
	var milliseconds float64
	switch value := m.Headers[delayHeader].(type) {
	case int, int16, int32, int64, uint8, uint16, uint32, float32, float64: // the plugin ignores an int8
		milliseconds = reflect.ValueOf(value).Convert(reflect.TypeFor[float64]()).Float()
	case string, []byte:
		number, _ := strconv.ParseInt(textOf(value), 10, 64)
		milliseconds = float64(number)
	}
	return m.exchange != "" && milliseconds >= 1 && math.Trunc(milliseconds) <= math.MaxUint32
}

// hasUnreadableDelay reports whether a delayed exchange would fail on the message, and close the connection with the
// messages of all other keys on it. Other exchanges ignore the header.
func (m outgoing) hasUnreadableDelay() bool {
	value, isSet := m.Headers[delayHeader]
	switch value.(type) {
	case nil, amqp.Decimal:
		return isSet
	case string, []byte:
		_, err := strconv.ParseInt(textOf(value), 10, 64)
		return errors.Is(err, strconv.ErrSyntax)
	}
	return false
}
