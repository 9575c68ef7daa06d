package natsjetstream_test

import (
	"context"
	"log"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A freezingConsumer has no messages. Like the real client, it reports no error for a fetch from a frozen server.
type freezingConsumer struct {
	jetstream.Consumer
	isFrozen bool
}

func (*freezingConsumer) CachedInfo() *jetstream.ConsumerInfo { return &jetstream.ConsumerInfo{} }

func (c *freezingConsumer) Info(ctx context.Context) (*jetstream.ConsumerInfo, error) {
	if !c.isFrozen {
		return c.CachedInfo(), nil
	}
	<-ctx.Done()
	return nil, ctx.Err()
}

func (*freezingConsumer) Fetch(int, ...jetstream.FetchOpt) (jetstream.MessageBatch, error) {
	batch := make(emptyBatch)
	time.AfterFunc(time.Second, func() { close(batch) })
	return batch, nil
}

type emptyBatch chan jetstream.Msg

func (b emptyBatch) Messages() <-chan jetstream.Msg { return b }

func (emptyBatch) Error() error { return nil }

func TestSourceWarnsWhileTheServerIsFrozen(t *testing.T) {
	var logged strings.Builder
	defer log.SetOutput(log.Writer())
	log.SetOutput(&logged) // the default logger of slog writes there
	synctest.Test(t, func(t *testing.T) {
		consumer := &freezingConsumer{}
		source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{})
		warns := func(isFrozen bool, duration time.Duration) bool {
			logged.Reset()
			consumer.isFrozen = isFrozen
			ctx, cancel := context.WithTimeout(t.Context(), duration)
			defer cancel()
			_, err := source.Receive(ctx)
			require.ErrorIs(t, err, context.DeadlineExceeded)
			return strings.Contains(logged.String(), "the server does not answer")
		}
		assert.False(t, warns(true, time.Minute), "a client that may not ask never gets an answer")
		assert.False(t, warns(false, time.Minute), "the stream is idle")
		assert.False(t, warns(true, 15*time.Second), "a leader is being elected")
		assert.False(t, warns(false, time.Minute), "the leader answers")
		assert.False(t, warns(true, 15*time.Second), "two elections don't add up")
		assert.True(t, warns(true, 30*time.Second), "the server is frozen")
		assert.False(t, warns(false, time.Minute), "the server is back")
	})
}
