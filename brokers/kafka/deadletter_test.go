package kafka_test

import (
	"bytes"
	"crypto/rand"
	"testing"

	"github.com/countersign/countersign/internal/testing/pulltest"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// The broker has taken the record because it counts compressed bytes. The consumer's client counts the others.
func TestRecordThatIsTooLargeForTheClientIsKeptInTheStore(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		body := bytes.Repeat([]byte(`{"item":"book","count":1},`), 80_000)
		sender := c.client(t, kgo.ProducerBatchMaxBytes(8<<20), kgo.UnknownTopicRetries(-1))
		require.NoError(t, sender.ProduceSync(t.Context(), &kgo.Record{Topic: o.name, Value: body}).FirstErr())
		pulltest.CheckLetterInStore(t, o.source(), body)
		o.awaitCommitted(1)
	})
}

func TestRecordThatIsTooLargeForTheTopicIsKeptInTheStore(t *testing.T) {
	onBoth(t, func(t *testing.T, c *cluster) {
		o := c.topic(t, 1)
		o.delete(o.dead)
		o.create(o.dead, 1, map[string]*string{"max.message.bytes": new("1100")})
		body := make([]byte, 2000)
		_, _ = rand.Read(body)
		o.produce(&kgo.Record{Value: body})

		withoutStore := o.source()
		assert.ErrorIs(t, receive(t, withoutStore, string(body)).Reject(t.Context(), "on purpose"), kerr.MessageTooLarge)
		flush(t, withoutStore)

		pulltest.CheckLetterInStore(t, o.source(), body)
		o.awaitCommitted(1)
	})
}
