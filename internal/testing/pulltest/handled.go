package pulltest

import (
	"context"
	"errors"
	"testing"

	"github.com/countersign/countersign/ack"
)

// HandleNext returns the next message of a source as the handler of [ack.Once] gets it.
func HandleNext(tb testing.TB, s ack.Source) ack.Message {
	tb.Helper()
	messages := make(chan ack.Message, 1)
	c := Consume(tb, s, ack.Options{Concurrency: 1}, func(_ context.Context, m ack.Message) error {
		select {
		case messages <- m:
		default:
		}
		return nil
	})
	defer c.Stop()
	c.AwaitHandled(1)
	return <-messages
}

// RejectNext rejects the next message of a source, as a consumer does.
func RejectNext(tb testing.TB, s ack.Source) {
	tb.Helper()
	c := Consume(tb, s, ack.Options{AttemptLimit: 1}, func(context.Context, ack.Message) error { return errors.New("on purpose") })
	defer c.Stop()
	Await(tb, "the refusal", func() bool { return len(c.Refusals()) > 0 })
}
