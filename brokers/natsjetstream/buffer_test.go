package natsjetstream_test

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/countersign/countersign/ack"
	"github.com/countersign/countersign/brokers/natsjetstream"
	"github.com/countersign/countersign/internal/broker/receiving"
	"github.com/countersign/countersign/store/memory"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// A countingConsumer knows the size of its largest request.
type countingConsumer struct {
	jetstream.Consumer
	largest atomic.Int64
}

func (c *countingConsumer) Fetch(batch int, options ...jetstream.FetchOpt) (jetstream.MessageBatch, error) {
	c.largest.Store(max(c.largest.Load(), int64(batch)))
	return c.Consumer.Fetch(batch, options...)
}

func TestBatchesFitTheConsumer(t *testing.T) {
	t.Parallel()
	const concurrency = 8
	for name, test := range map[string]struct {
		config      jetstream.ConsumerConfig
		isWrapped   bool
		least, most int64
	}{
		"ahead":           {least: concurrency, most: 2 * concurrency},
		"MaxDeliver":      {config: jetstream.ConsumerConfig{MaxDeliver: 1}, least: concurrency, most: concurrency},
		"MaxRequestBatch": {config: jetstream.ConsumerConfig{MaxRequestBatch: 3, MaxWaiting: 1}, least: 3, most: 3},
		"hidden buffer":   {isWrapped: true, least: 1, most: 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const total = 200
			q := newTopic(t, newNode(t).js, "orders", test.config)
			for n := range total {
				require.NoError(t, q.publish(t.Context(), fmt.Sprint(n), nil))
			}
			consumer := &countingConsumer{Consumer: q.consumer}
			source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{})
			if test.isWrapped {
				source = struct{ ack.Source }{source}
			}
			db := memory.New()
			var handled atomic.Int64
			for _, stopAt := range []int64{total / 2, total} { // with one delivery, a stop must not lose what was fetched
				ctx, stop := context.WithTimeout(t.Context(), patience)
				err := ack.Once(ctx, source, db, "h", func(context.Context, *memory.Tx, ack.Message) (bool, error) {
					if handled.Add(1) >= stopAt {
						stop()
					}
					return true, nil
				}, ack.Options{Concurrency: concurrency})
				stop()
				require.ErrorIs(t, err, context.Canceled)
			}
			assert.GreaterOrEqual(t, consumer.largest.Load(), test.least)
			assert.LessOrEqual(t, consumer.largest.Load(), test.most)
		})
	}
}

// A sizedConsumer answers each request with one message, which has nothing but its size.
type sizedConsumer struct {
	freezingConsumer
	size     int
	requests []int
}

type sizedMsg struct {
	jetstream.Msg
	data []byte
}

func (m sizedMsg) Data() []byte { return m.data }

func (sizedMsg) Metadata() (*jetstream.MsgMetadata, error) { return nil, jetstream.ErrNotJSMessage }

func (c *sizedConsumer) Fetch(count int, _ ...jetstream.FetchOpt) (jetstream.MessageBatch, error) {
	c.requests = append(c.requests, count)
	batch := make(emptyBatch, 1)
	batch <- sizedMsg{data: make([]byte, c.size)}
	close(batch)
	return batch, nil
}

func TestRequestsFitTheSizeOfTheLatestMessages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		consumer := &sizedConsumer{}
		source := natsjetstream.Source(consumer, natsjetstream.SourceOptions{})
		ctx := receiving.WithConsumer(t.Context(), func(c *receiving.Consumer) { c.Capacity = func() int { return 1000 } })
		for _, consumer.size = range []int{100, 1 << 20, 0, 100} {
			_, err := source.Receive(ctx)
			require.ErrorIs(t, err, jetstream.ErrNotJSMessage)
			time.Sleep(time.Second) // so that it fetches nothing ahead
		}
		assert.Equal(t, []int{64, 1000, 32, 1000}, consumer.requests)
	})
}
