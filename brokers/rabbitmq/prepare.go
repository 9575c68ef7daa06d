package rabbitmq

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/broker"
	"github.com/countersign/countersign/relay"
	amqp "github.com/rabbitmq/amqp091-go"
)

// prepare lets [Options].Prepare edit a message, restores what the publisher's guarantees need, and checks the result.
// own are the headers that the publisher adds later.
func (p *Publisher) prepare(ctx context.Context, pub relay.Publication, m *outgoing, own map[string]string) error {
	if err := p.o.Prepare(ctx, pub, &m.Publishing); err != nil {
		return err
	}
	m.MessageId = pub.ID
	m.DeliveryMode = amqp.Persistent
	if m.Timestamp.IsZero() { // a gate would keep the message's record for ever
		m.Timestamp = time.Now()
	}
	m.Headers = broker.WithoutReserved(m.Headers, own)
	for name, value := range m.Headers {
		m.Headers[name] = widen(value)
		m.nestedSize += nestedSize(value)
	}
	return relay.Never(checkProperties(m.Publishing))
}

// widen returns a header's value in which each int that needs more than 32 bits is an int64, at any depth. The client
// would send only its lowest 32 bits. Smaller ones keep the type that consumers expect. Tables and arrays are copied,
// because messages can share them.
func widen(value any) any {
	switch value := value.(type) {
	case int:
		if value < math.MinInt32 || value > math.MaxInt32 {
			return int64(value)
		}
	case amqp.Table:
		table := make(amqp.Table, len(value))
		for name, field := range value {
			table[name] = widen(field)
		}
		return table
	case []any:
		array := make([]any, len(value))
		for i, element := range value {
			array[i] = widen(element)
		}
		return array
	}
	return value
}

// checkProperties refuses what the client can't encode. The client would notice a long text only in the middle of a
// message, and close the connection, with the messages of all other keys on it.
func checkProperties(m amqp.Publishing) error {
	for _, property := range []struct{ name, value string }{
		{"ContentType", m.ContentType},
		{"ContentEncoding", m.ContentEncoding},
		{"CorrelationId", m.CorrelationId},
		{"ReplyTo", m.ReplyTo},
		{"Expiration", m.Expiration},
		{"Type", m.Type},
		{"UserId", m.UserId},
		{"AppId", m.AppId},
	} {
		if err := checkLength("prepared "+property.name, len(property.value)); err != nil {
			return err
		}
	}
	if err := m.Headers.Validate(); err != nil {
		reason := fmt.Sprintf("is invalid: %v: use only the types that amqp.Table lists", err)
		return &countersign.MalformedError{Field: "prepared header", Reason: reason}
	}
	return checkField(m.Headers)
}

func checkLength(field string, length int) error {
	if length > maxNameBytes {
		return &countersign.LimitError{Field: field, Unit: "bytes", Limit: maxNameBytes, Actual: int64(length)}
	}
	return nil
}

// checkField checks the names and the numbers in a table, an array or a single value, at any depth.
func checkField(value any) error {
	switch value := value.(type) {
	case amqp.Table:
		for name, field := range value {
			if err := checkLength("name of a prepared header", len(name)); err != nil {
				return err
			}
			if err := checkField(field); err != nil {
				return err
			}
		}
	case []any:
		for _, element := range value {
			if err := checkField(element); err != nil {
				return err
			}
		}
	case float32:
		return checkField(float64(value))
	case float64:
		if math.IsNaN(value) || math.IsInf(value, 0) { // the broker can't decode it, and closes the connection
			reason := fmt.Sprintf("has the number %v, which RabbitMQ refuses: send it as a string", value)
			return &countersign.MalformedError{Field: "prepared header", Reason: reason}
		}
	}
	return nil
}

// nestedSize returns at least the encoded size of what a table or an array contains. It is 0 for other values.
func nestedSize(value any) (size int) {
	switch value := value.(type) {
	case amqp.Table:
		for name, field := range value {
			size += len(name) + fieldSize(field) + nestedSize(field)
		}
	case []any:
		for _, element := range value {
			size += fieldSize(element) + nestedSize(element)
		}
	}
	return size
}
