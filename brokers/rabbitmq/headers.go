package rabbitmq

import (
	"encoding/json"
	"fmt"
	"iter"
	"math/big"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/internal/broker"
	amqp "github.com/rabbitmq/amqp091-go"
)

// headersOf returns the headers of a message for its handler and for its dead letter in the store. They are those of a copy, so they
// stay the same when the message is delivered again or moved. An array becomes a repeated header.
func headersOf(msg amqp.Delivery) ack.Headers {
	table := copyOf(msg).Headers
	delete(table, movesHeader)
	addProperties(table, msg)
	return broker.EnvelopeHeaders(func(yield func(name, value string) bool) {
		for name, value := range table {
			values, isArray := value.([]any)
			if !isArray {
				values = []any{value}
			}
			for _, value := range values {
				if !yield(name, formatValue(value)) {
					return
				}
			}
		}
	})
}

// addProperties adds what senders on other brokers put into headers, under its name in AMQP. A real header of that name wins.
func addProperties(table amqp.Table, msg amqp.Delivery) {
	properties := map[string]string{
		"type":             msg.Type,
		"content-type":     msg.ContentType,
		"content-encoding": msg.ContentEncoding,
		"correlation-id":   msg.CorrelationId,
		"reply-to":         msg.ReplyTo,
		"app-id":           msg.AppId,
	}
	for name, value := range properties {
		if _, isTaken := table[name]; value != "" && !isTaken {
			table[name] = value
		}
	}
}

// formatValue returns a value of a header as text. Tables, and arrays inside an array, become JSON.
func formatValue(value any) string {
	switch plain := printable(value).(type) {
	case nil:
		return ""
	case float32, float64, map[string]any, []any: // fmt would write 2.5e+07
		if encoded, err := json.Marshal(plain); err == nil {
			return string(encoded)
		}
		return fmt.Sprint(plain) // JSON has no NaN
	default:
		return fmt.Sprint(plain)
	}
}

// printable replaces the types that neither fmt nor JSON would print as their sender has meant them.
func printable(value any) any {
	switch value := value.(type) {
	case []byte:
		return string(value)
	case time.Time:
		return value.UTC().Format(time.RFC3339)
	case amqp.Decimal:
		divisor := new(big.Int).Exp(big.NewInt(10), big.NewInt(int64(value.Scale)), nil)
		number := new(big.Rat).SetFrac(big.NewInt(int64(value.Value)), divisor)
		return json.Number(number.FloatString(int(value.Scale)))
	case amqp.Table:
		fields := make(map[string]any, len(value))
		for name, field := range value {
			fields[name] = printable(field)
		}
		return fields
	case []any:
		elements := make([]any, len(value))
		for i, element := range value {
			elements[i] = printable(element)
		}
		return elements
	}
	return value
}

// headerTexts yields all headers. The text of one is "" if it is of another type.
func headerTexts(headers amqp.Table) iter.Seq2[string, string] {
	return func(yield func(name, value string) bool) {
		for name, value := range headers {
			if !yield(name, textOf(value)) {
				return
			}
		}
	}
}

// textOf returns the text of a header, or "" if it is of another type.
func textOf(value any) string {
	switch value := value.(type) {
	case string:
		return value
	case []byte:
		return string(value)
	}
	return ""
}

// originalKind returns the kind of a message if that is not its routing key, and otherwise "". A dead-letter exchange can give a
// copy another routing key than its original had.
func originalKind(msg amqp.Delivery) string {
	if kind := broker.ReadKind(headerTexts(msg.Headers)); kind != "" {
		return kind
	}
	original := textOf(msg.Headers[HeaderRoutingKey])
	if textOf(msg.Headers[HeaderReason]) == "" || original == msg.RoutingKey {
		return ""
	}
	return original
}
