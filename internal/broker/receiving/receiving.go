// Package receiving has what a consumer tells its source. That is a context value, because it has to cross users'
// wrappers of sources and deliveries. Package ack sets it, and so can't import package broker for it.
package receiving

import (
	"context"
	"log/slog"
)

// A Consumer is the caller of a source. It is zero unless that is ack.Once or a gate.
type Consumer struct {
	// KeepsLetters says that the consumer keeps rejected messages as dead letters, so the source can't lose them.
	KeepsLetters bool
	// KeepLetter stores the message that the source is told to reject, if its dead-letter destination refuses it.
	KeepLetter func(ctx context.Context, refusal error) error
	// Capacity returns how many more deliveries the consumer can begin at once.
	Capacity func() int
	// Logger is that of the consumer.
	Logger *slog.Logger
}

type consumerKey struct{}

// WithConsumer returns a context that has the consumer of ctx, as change leaves it.
func WithConsumer(ctx context.Context, change func(*Consumer)) context.Context {
	c := ConsumerOf(ctx)
	change(&c)
	return context.WithValue(ctx, consumerKey{}, &c)
}

// ConsumerOf returns the consumer of a context.
func ConsumerOf(ctx context.Context) Consumer {
	if c, ok := ctx.Value(consumerKey{}).(*Consumer); ok {
		return *c
	}
	return Consumer{}
}
