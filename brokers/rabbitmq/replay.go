package rabbitmq

import (
	"bytes"
	"cmp"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	amqp "github.com/rabbitmq/amqp091-go"
)

var _ ack.ReplaySource = (*source)(nil)

// DecodeLetter implements [ack.ReplaySource]. The envelope has the queue as its subject, and its headers name the kind unless that
// is the routing key: see [copyOf].
func (s *source) DecodeLetter(e ack.Envelope) (ack.Message, error) {
	e, stored, isStored := broker.CutOriginal[original](e)
	m := broker.ReadEnvelope(e, cmp.Or(string(e.RoutingKey), e.Subject))
	m.KeyIsCustom = s.o.Key != nil
	m.WasDeadLetter = m.WasDeadLetter || m.Headers.Values(deathsHeader) != nil
	if !e.NeedsKey {
		return m, nil
	}
	msg := stored.delivery()
	if !isStored {
		msg = deliveryOfTexts(e)
	}
	msg.Body = bytes.Clone(e.Body)
	m.Key = s.keyOf(msg)
	return m, nil
}

// deliveryOfTexts returns the message of a letter that has no [original]. All its headers are strings.
func deliveryOfTexts(e ack.Envelope) amqp.Delivery {
	table := amqp.Table{}
	for name, value := range broker.HeaderTexts(e.Headers) {
		table[name] = value
	}
	text := func(name string) string { return textOf(table[name]) }
	return amqp.Delivery{
		Headers: table, Exchange: text(HeaderExchange), RoutingKey: string(e.RoutingKey), Timestamp: e.PublishedAt.Local(),
		Type: text("type"), ContentType: text("content-type"), ContentEncoding: text("content-encoding"),
		CorrelationId: text("correlation-id"), ReplyTo: text("reply-to"), AppId: text("app-id"),
	}
}

// An original is what the dead letter of a message without a key keeps for SourceOptions.Key. It is stored format.
type original struct {
	Properties amqp.Delivery // without the headers and the body
	Headers    field
}

func originalOf(msg amqp.Delivery) original {
	headers := fieldOf(msg.Headers)
	msg.Acknowledger, msg.Headers, msg.Body = nil, nil, nil
	return original{Properties: msg, Headers: headers}
}

func (o original) delivery() amqp.Delivery {
	msg := o.Properties
	msg.Headers, _ = o.Headers.value().(amqp.Table)
	return msg
}

// A field is a value of an [amqp.Table]. gob takes only basic types in an interface, unless they are registered for the
// whole process.
type field struct {
	Type    fieldType
	Basic   any
	Time    time.Time
	Decimal amqp.Decimal
	Table   map[string]field
	Array   []field
}

type fieldType uint8

const (
	basicField fieldType = iota
	timeField
	decimalField
	tableField
	arrayField
)

func fieldOf(value any) field {
	switch value := value.(type) {
	case time.Time:
		return field{Type: timeField, Time: value}
	case amqp.Decimal:
		return field{Type: decimalField, Decimal: value}
	case amqp.Table:
		f := field{Type: tableField, Table: map[string]field{}}
		for name, inner := range value {
			f.Table[name] = fieldOf(inner)
		}
		return f
	case []any:
		f := field{Type: arrayField}
		for _, inner := range value {
			f.Array = append(f.Array, fieldOf(inner))
		}
		return f
	}
	return field{Basic: value}
}

func (f field) value() any {
	switch f.Type {
	case timeField:
		return f.Time
	case decimalField:
		return f.Decimal
	case tableField:
		table := amqp.Table{}
		for name, inner := range f.Table {
			table[name] = inner.value()
		}
		return table
	case arrayField:
		array := make([]any, len(f.Array))
		for i, inner := range f.Array {
			array[i] = inner.value()
		}
		return array
	}
	return f.Basic
}
