package rabbitmq

import (
	"cmp"
	"maps"
	"slices"

	"github.com/countersign/countersign/internal/broker"
	amqp "github.com/rabbitmq/amqp091-go"
)

// deathsHeader is where the broker lists the queues from which it has dead-lettered a message, the latest first.
const deathsHeader = "x-death"

// restore returns a message that has just arrived as this source first saw it, so that it gets the same key and kind.
// A shovel, a retry queue and a move all send a message through the default exchange, under the name of its queue.
//
//  1. The broker's own dead letter gets the route with which it first entered this queue.
//  2. Our dead letter gets its sender's id if it is back on its original route, and the source has no Key function.
//     The id is written into the message, because a later move changes the route.
//  3. A copy that a source has made gets the route of its original. That overrules step 1, because the copy's key
//     came from that route. This step is the last, because it also gives that route to a letter in the dead-letter
//     queue, whose reader needs the key of the consumer that rejected it.
func (s *source) restore(msg amqp.Delivery) amqp.Delivery {
	isFromDefaultExchange := msg.Exchange == ""
	if isFromDefaultExchange {
		if exchange, routingKey, found := firstRoute(msg, s.queue); found {
			msg.Exchange = exchange
			msg.RoutingKey = routingKey
		}
	}
	exchange, isCopy := msg.Headers[HeaderExchange].(string)
	if !isCopy {
		return msg
	}
	routingKey, _ := msg.Headers[HeaderRoutingKey].(string)
	isAtOrigin := msg.Exchange == exchange && msg.RoutingKey == routingKey
	if senderID := readSenderID(msg); senderID != "" && isAtOrigin && s.o.Key == nil {
		msg = withID(msg, senderID)
	}
	if isFromDefaultExchange {
		msg.Exchange = exchange
		msg.RoutingKey = routingKey
	}
	return msg
}

// firstRoute returns the route that a message had when the broker first dead-lettered it from a queue.
func firstRoute(msg amqp.Delivery, queue string) (exchange, routingKey string, found bool) {
	deaths, _ := msg.Headers[deathsHeader].([]any)
	for _, entry := range slices.Backward(deaths) {
		death, _ := entry.(amqp.Table)
		routingKeys, _ := death["routing-keys"].([]any) // the later ones are from the header CC
		if textOf(death["queue"]) == queue && len(routingKeys) > 0 {
			return textOf(death["exchange"]), textOf(routingKeys[0]), true
		}
	}
	return "", "", false
}

// keyOf returns the key of a restored message, or "" if it has none. Package broker explains the rules for a dead
// letter that has come back.
func (s *source) keyOf(msg amqp.Delivery) string {
	if s.o.Key == nil {
		return defaultKey(msg)
	}
	senderID := readSenderID(msg)
	if senderID == "" {
		return s.o.Key(msg)
	}
	return broker.KeyOfLetter(s.o.Key, msg, withID(msg, senderID), textOf(msg.Headers[HeaderID]))
}

// withID returns a copy of a dead letter that has an id in the place of its key. The MessageId has that key only if an
// operator has put it there.
func withID(letter amqp.Delivery, id string) amqp.Delivery {
	if letter.MessageId == textOf(letter.Headers[HeaderID]) {
		letter.MessageId = id
	}
	letter.Headers = maps.Clone(letter.Headers)
	letter.Headers[HeaderID] = id
	return letter
}

// defaultKey returns the id that the sender has given a message, or "".
func defaultKey(msg amqp.Delivery) string {
	return cmp.Or(broker.ReadHeaders(headerTexts(msg.Headers)).Key, msg.MessageId)
}

func readSenderID(msg amqp.Delivery) string { return broker.ReadSenderID(headerTexts(msg.Headers)) }

// senderIDOf returns the id that the sender gave a message, also if the message has been a dead letter before.
func senderIDOf(msg amqp.Delivery) string {
	return cmp.Or(readSenderID(msg), defaultKey(msg))
}
