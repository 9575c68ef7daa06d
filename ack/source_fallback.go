package ack

import (
	"context"
	"log/slog"

	"github.com/countersign/countersign/internal/broker/receiving"
)

// withLetterFallback returns the context for rejecting a message. If the dead-letter destination of the source refuses
// that message, the source calls store through the context, and then removes the message from its broker. A [Delivery]
// has no method for this, and a user can wrap it.
func withLetterFallback(ctx context.Context, log *slog.Logger, store func(ctx context.Context) error) context.Context {
	return receiving.WithConsumer(ctx, func(caller *receiving.Consumer) {
		caller.KeepLetter = func(ctx context.Context, refusal error) error {
			if err := store(ctx); err != nil {
				return err
			}
			log.WarnContext(ctx, "ack: the dead-letter destination has refused a message, so the consumer has kept it instead",
				"error", Contract{}.redact(refusal))
			return nil
		}
	})
}
