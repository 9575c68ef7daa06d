package rabbitmq

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/countersign/countersign"
	"github.com/countersign/countersign/internal/broker"
	amqp "github.com/rabbitmq/amqp091-go"
)

// queueSettings are how a queue was declared, as far as the broker tells. Policies are not among them.
type queueSettings struct {
	isDurable    bool
	isAutoDelete bool
	arguments    amqp.Table
	isComplete   bool // the broker has told all of them
}

const (
	deliveryLimitArgument = "x-delivery-limit"
	exchangeArgument      = "x-dead-letter-exchange"
	routingKeyArgument    = "x-dead-letter-routing-key"
)

// deadLetterExchange returns the queue's own exchange for dead letters. Its name can be empty.
func (q queueSettings) deadLetterExchange() (name string, isSet bool) {
	name, isSet = q.arguments[exchangeArgument].(string)
	return name, isSet
}

// takesDeadLetters reports whether a source can send dead letters as the arguments of the queue say.
// It can't if it may have missed their routing key, or if they would come back to the queue.
func (q queueSettings) takesDeadLetters(queue string) bool {
	exchange, isSet := q.deadLetterExchange()
	key, hasKey := q.arguments[routingKeyArgument].(string)
	leadsBack := exchange == "" && (!hasKey || key == queue)
	return isSet && q.isComplete && !leadsBack
}

// deliveryLimit returns how often a message is delivered at most, or 0 if the arguments set no limit.
// The argument counts only the deliveries after the first, and a negative one turns the limit off.
func (q queueSettings) deliveryLimit() int {
	limit, isSet := q.arguments[deliveryLimitArgument].(int64)
	if !isSet || limit < 0 {
		return 0
	}
	return int(min(limit, 1<<30)) + 1
}

// isUnlimited reports whether the arguments turn the limit of deliveries off.
func (q queueSettings) isUnlimited() bool {
	limit, _ := q.arguments[deliveryLimitArgument].(int64)
	return limit < 0
}

func (q queueSettings) hasSingleConsumer() bool {
	isSet, _ := q.arguments[amqp.SingleActiveConsumerArg].(bool)
	return isSet
}

// timeToLive returns the shorter of the queue's and the message's own, or 0 if neither has one.
func (q queueSettings) timeToLive(msg amqp.Delivery) time.Duration {
	milliseconds, _ := q.arguments[amqp.QueueMessageTTLArg].(int64)
	if own, err := strconv.ParseInt(msg.Expiration, 10, 64); err == nil && own > 0 && (milliseconds <= 0 || own < milliseconds) {
		milliseconds = own
	}
	return time.Duration(min(max(milliseconds, 0), math.MaxInt64/int64(time.Millisecond))) * time.Millisecond
}

func checkQueueName(queue string) error {
	if queue == "" || len(queue) > maxNameBytes {
		return &countersign.MalformedError{Field: "queue", Reason: "must have a name of 1 to 255 bytes"}
	}
	return nil
}

// checkQueue returns the settings of a queue, or refuses it.
func checkQueue(conn *amqp.Connection, queue string) (queueSettings, error) {
	err := findQueue(conn, queue)
	if isMissingQueue(err) {
		return queueSettings{}, broker.Closed(module, err)
	}
	if hasCode(err, amqp.ResourceLocked) {
		return queueSettings{}, &countersign.MalformedError{Field: "queue's exclusive", Reason: "is true, so it belongs to another connection and ends with it: declare the queue with exclusive set to false"}
	}
	if err != nil && !hasCode(err, amqp.AccessRefused) {
		return queueSettings{}, err
	}
	q, err := readSettings(conn, queue)
	if err != nil {
		return q, err
	}
	var problems []error
	refuseIf := func(found bool, setting, reason string) {
		if found {
			problems = append(problems, &countersign.MalformedError{Field: setting, Reason: reason})
		}
	}
	_, hasExchange := q.deadLetterExchange()
	refuseIf(!q.isDurable, "queue's durable", "is false, so a restart of the broker deletes its messages: declare the queue as durable")
	refuseIf(q.isAutoDelete, "queue's auto_delete", "is true, so a lost connection deletes its messages: declare the queue with autoDelete set to false")
	refuseIf(q.arguments[amqp.QueueTypeArg] == amqp.QueueTypeStream, "queue's x-queue-type",
		"is stream, which does not remember acknowledgments: use a quorum or a classic queue")
	refuseIf(q.deliveryLimit() > 0 && !hasExchange, "queue's "+deliveryLimitArgument,
		"is set without "+exchangeArgument+", so the broker drops messages after crashes: set both as arguments, or both in a policy")
	return q, errors.Join(problems...)
}

func findQueue(conn *amqp.Connection, queue string) error {
	return withChannel(conn, func(ch *amqp.Channel) error {
		_, err := ch.QueueDeclarePassive(queue, true, false, false, false, nil)
		return err
	})
}

// isMissingQueue is false for a queue whose node is down, although that has the same code.
func isMissingQueue(err error) bool {
	return hasCode(err, amqp.NotFound) && strings.Contains(err.Error(), "no queue '")
}

func hasCode(err error, code int) bool {
	refusal, ok := errors.AsType[*amqp.Error](err)
	return ok && refusal.Code == code
}

// withChannel gives f a channel of its own, because each refusal closes one.
func withChannel(conn *amqp.Connection, f func(ch *amqp.Channel) error) error {
	ch, err := conn.Channel()
	if err != nil {
		return err
	}
	defer func() { _ = ch.Close() }()
	return f(ch)
}

// maxArguments is more than the arguments that the broker compares.
const maxArguments = 32

// readSettings finds out how an existing queue was declared. AMQP has no request for that. But the
// broker refuses a declaration that differs, and names one difference. So readSettings corrects its
// declaration until the broker accepts it, which changes nothing. It stops early at an answer that it
// can't use, such as a missing permission.
func readSettings(conn *amqp.Connection, queue string) (queueSettings, error) {
	// The type is explicit, or the broker would fill in its default without saying so.
	q := queueSettings{isDurable: true, arguments: amqp.Table{amqp.QueueTypeArg: amqp.QueueTypeClassic}}
	for range maxArguments {
		err := withChannel(conn, func(ch *amqp.Channel) error {
			_, err := ch.QueueDeclare(queue, q.isDurable, q.isAutoDelete, false, false, q.arguments)
			return err
		})
		if conn.IsClosed() {
			return q, fmt.Errorf("rabbitmq: read the settings of %s: %w", queue, errors.Join(err, amqp.ErrClosed))
		}
		q.isComplete = err == nil
		refusal, ok := errors.AsType[*amqp.Error](err)
		if !ok || !q.correct(refusal.Reason) {
			break
		}
	}
	return q, nil
}

var (
	differentArgument = regexp.MustCompile(`inequivalent arg '([^']+)'`)
	// These don't match a reason that the broker has cut off at 255 bytes.
	typedValue = regexp.MustCompile(`(?s) but current is the value '(.*)' of type '(\w+)'$`)
	plainValue = regexp.MustCompile(`(?s) but current is '(.*)'$`)
)

// correct takes over the value that a refusal names. It reports whether the refusal names one.
func (q *queueSettings) correct(reason string) bool {
	argument := differentArgument.FindStringSubmatch(reason)
	if argument == nil {
		return false
	}
	name := argument[1]
	if match := typedValue.FindStringSubmatch(reason); match != nil {
		q.arguments[name] = parseValue(match[1], match[2])
		return true
	}
	match := plainValue.FindStringSubmatch(reason)
	switch {
	case match == nil:
		return false
	case name == "durable":
		q.isDurable = match[1] == "true"
		return q.isDurable // the broker may close the connection if it is asked for a transient queue
	case name == "auto_delete":
		q.isAutoDelete = match[1] == "true"
	default:
		q.arguments[name] = match[1]
	}
	return true
}

// parseValue converts the text of an argument. The broker takes all types of integers for equal.
func parseValue(text, amqpType string) any {
	if amqpType == "bool" {
		return text == "true"
	}
	if number, err := strconv.ParseInt(text, 10, 64); err == nil && amqpType != "longstr" {
		return number
	}
	return text
}
