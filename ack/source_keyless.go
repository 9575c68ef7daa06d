package ack

import (
	"context"

	"github.com/countersign/countersign"
)

// A message without a key can't be handled, but a later deployment may find one. So it becomes a dead letter, and its
// replay asks the source again: see [Envelope].NeedsKey. A wrong Key option affects all messages. If nobody kept them,
// it would drain the queue, so the consumer ends instead.

const reasonNoKey = "it has no key: let the source's option Key find one, and then replay it"

// Check implements [receiver.Consumer]. It refuses a message without a key that nobody would keep as a dead letter.
func (c *consumer) Check(ctx context.Context, m Message) error {
	if m.Key != "" || c.hasOwnDeadLetters {
		return nil
	}
	var remedy string
	switch {
	case m.Keeper == KeptByNobody:
		remedy = "turn DropRejected off"
	case m.Keeper == KeptByStore && c.letters.IsUnsupported(ctx):
		remedy = "use a database that keeps dead letters"
	default:
		return nil
	}
	return &countersign.MalformedError{
		Field: "message's key",
		Reason: "is empty, and nobody would keep the message, so it stays at its broker: " +
			"let the source's option Key find a key in every message, or " + remedy,
	}
}
